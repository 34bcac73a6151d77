// Modal dialogs and short notices.

import { ApiError } from "../api/client.js";
import { h, render, submitted } from "./dom.js";

const NOTICE_MS = 6000;

/**
 * @typedef {object} Confirmation
 * @property {string} title
 * @property {string} label The text of the confirming button.
 * @property {Content} body
 * @property {(fields: FormData) => Promise<unknown>} run
 */

/**
 * @param {string} title
 * @param {(dialog: HTMLDialogElement) => void} fill
 */
export function openDialog(title, fill) {
  const dialog = document.body.appendChild(document.createElement("dialog"));
  dialog.ariaLabel = title;
  dialog.onclose = () => dialog.remove();
  fill(dialog);
  dialog.showModal();
  dialog.querySelector("input")?.select();
}

/**
 * Asks before running an action. The dialog stays open and shows the error if the action fails.
 * @param {Confirmation} confirmation
 */
export function confirmAction({ title, label, body, run }) {
  openDialog(title, (dialog) => {
    /** @param {Event} event */
    async function onsubmit(event) {
      const fields = submitted(event);
      draw({ busy: true });
      try {
        await run(fields);
        dialog.close();
        notify(`${title}: accepted`);
      } catch (cause) {
        const error = ApiError.from(cause).message;
        if (dialog.open) draw({ error });
        else notify(`${title}: ${error}`);
      }
    }
    function draw({ busy = false, error = "" }) {
      const cancel = h("button", { type: "button", disabled: busy, onclick: () => dialog.close() }, "Cancel");
      const buttons = h("footer", {}, cancel, h("button.primary", { disabled: busy }, label));
      render(
        dialog,
        h(
          "form",
          { onsubmit },
          h("h2", {}, title),
          body,
          error && h("p.callout.bad", { role: "alert" }, error),
          buttons,
        ),
      );
    }
    draw({});
  });
}

/** @param {string} text */
function notify(text) {
  document.querySelector("body > output")?.remove();
  const notice = document.body.appendChild(document.createElement("output"));
  notice.textContent = text;
  setTimeout(() => notice.remove(), NOTICE_MS);
}
