// Modal dialogs and short notices.

import { ApiError } from "../api/client.js";
import { h, render, submitted } from "./dom.js";

const NOTICE_MS = 6000;

/** @type {Map<HTMLDialogElement, (context: Context) => Content>} */
const liveViews = new Map();

/**
 * @typedef {object} Confirmation
 * @property {string} title
 * @property {string} label The text of the confirming button.
 * @property {Content} body
 * @property {boolean} [danger] Whether the action destroys something.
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
 * Opens a dialog that is drawn with the page, so that it can show data from the cluster.
 * @param {Context} context
 * @param {string} title
 * @param {string} className
 * @param {(context: Context, dialog: HTMLDialogElement) => Content} view
 */
export function openLiveDialog(context, title, className, view) {
  openDialog(title, (dialog) => {
    dialog.className = className;
    liveViews.set(dialog, (context) => view(context, dialog));
    dialog.addEventListener("close", () => {
      liveViews.delete(dialog);
      context.redraw();
    });
    context.redraw();
  });
}

/** @param {Context} context */
export function drawDialogs(context) {
  liveViews.forEach((view, dialog) => render(dialog, view(context)));
}

/**
 * Asks before running an action. The dialog stays open and shows the error if the action fails.
 * @param {Confirmation} confirmation
 */
export function confirmAction({ title, label, body, danger, run }) {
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
      const buttons = h(
        "footer",
        {},
        cancel,
        h(danger ? "button.danger" : "button.primary", { disabled: busy }, label),
      );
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
export function notify(text) {
  document.querySelector("body > output")?.remove();
  const notice = document.body.appendChild(document.createElement("output"));
  notice.textContent = text;
  setTimeout(() => notice.remove(), NOTICE_MS);
}
