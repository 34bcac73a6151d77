// The dialog in which YAML is written, reviewed as a dry run, and saved.

import { Apply } from "../api/apply.js";
import { ApiError } from "../api/client.js";
import { Edit } from "../api/edit.js";
import { ManifestError } from "../model/manifest.js";
import { qualifiedName } from "../model/usage.js";
import { createEditor } from "../ui/code.js";
import { notify, openLiveDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { diffView, loaded, placeholder } from "../ui/widgets.js";

const FILE_BYTES_MAX = 3 * 1024 * 1024;

/**
 * @typedef {object} Session
 * @property {Draft} draft
 * @property {ReturnType<typeof createEditor>} editor
 * @property {string} original
 * @property {Review} [review]
 * @property {string} [error]
 * @property {boolean} [busy]
 * @property {boolean} [leaving] Whether the user is asked to confirm discarding the text.
 */

/**
 * @param {Context} context
 * @param {Kind} kind
 * @param {KubeObject} object
 */
export function openEdit(context, kind, object) {
  const title = `Edit ${kind.kind} ${qualifiedName(object)}`;
  open(context, title, "", (library) => new Edit(context.cluster.client, library, kind, object));
}

/** @param {Context} context */
export function openApply(context) {
  const namespace = context.namespace || "default";
  const hint = `Paste YAML or JSON with one or more objects. Those without a namespace go to ${namespace}.`;
  open(context, "Apply YAML", hint, (library) => new Apply(context.cluster.client, library, namespace));
}

/**
 * @param {Context} context
 * @param {string} title
 * @param {string} hint Set if the text starts empty.
 * @param {(library: Libraries["editor"]) => Draft} createDraft
 */
function open(context, title, hint, createDraft) {
  /**
   * @param {Libraries["editor"]} library
   * @param {AbortSignal} signal
   * @returns {Promise<Session>}
   */
  async function start(library, signal) {
    const draft = createDraft(library);
    const original = await draft.load().catch((cause) => {
      throw cause instanceof ManifestError ? new ApiError(409, cause.message) : cause;
    });
    const editor = createEditor(library, original, hint);
    signal.addEventListener("abort", editor.destroy);
    addEventListener("beforeunload", (event) => editor.text() !== original && event.preventDefault(), {
      signal,
    });
    return { draft, editor, original };
  }
  let focused = false;
  openLiveDialog(context, title, "editor", (context, dialog) => {
    const { cluster } = context;
    const library = cluster.library("editor");
    const { value } = library;
    /** @type {Remote<Session>} */
    const remote = value
      ? cluster.once("editor", (signal) => start(value, signal))
      : { error: library.error };
    const session = remote.value;
    // Escape is a key of the editor, and must not discard the text.
    dialog.setAttribute("closedby", session ? "none" : "closerequest");
    dialog.oncancel = (event) => session && event.preventDefault();
    if (session && !focused) queueMicrotask(session.editor.focus);
    focused = Boolean(session);
    return [
      h("h2", {}, title),
      loaded(remote, (session) => body(context, session)),
      h(
        "footer",
        {},
        session && hint && !session.review && filePicker(context, session),
        session
          ? buttons(context, session, dialog)
          : h("button", { onclick: () => dialog.close() }, "Cancel"),
      ),
    ];
  });
}

/**
 * @param {Context} context
 * @param {Session} session
 */
function body(context, { editor, review, error }) {
  return [
    h("div.code", { adopt: editor.element, hidden: Boolean(review) }),
    review && h("section.review", { "aria-label": "Review" }, reviewView(context, review)),
    error && h("p.callout.bad", { role: "alert" }, error),
  ];
}

/**
 * @param {Context} context
 * @param {Review} review
 */
function reviewView(context, { changes, warnings, conflicts }) {
  /** @type {Columns<Record<string, string>>} */
  const columns = Object.fromEntries(
    Object.keys(conflicts?.[0] ?? {}).map((name) => [name, (row) => row[name]]),
  );
  return [
    warnings.map((warning) => h("p.callout.busy", {}, warning)),
    conflicts && h("div.card.conflicts", {}, table(context, columns, conflicts)),
    changes.map(({ title, note, hunks }) =>
      h(
        "div.card",
        {},
        h("div.toolbar", {}, h("strong", {}, title), h("span.muted", {}, note)),
        hunks.length > 0 ? diffView(hunks) : placeholder("No changes"),
      ),
    ),
  ];
}

/**
 * @param {Context} context
 * @param {Session} session
 * @param {HTMLDialogElement} dialog
 */
function buttons(context, session, dialog) {
  const { draft, editor, review, busy } = session;
  /** @param {Partial<Session>} changes */
  const set = (changes) => {
    Object.assign(session, changes);
    context.redraw();
  };
  /** @param {() => Promise<Review | undefined>} step */
  const run = async (step) => {
    set({ busy: true, error: "" });
    try {
      const review = await step();
      set({ busy: false, review });
      if (review) return;
      dialog.close();
      notify(`${dialog.ariaLabel}: saved`);
    } catch (cause) {
      const error = cause instanceof ManifestError ? cause.message : ApiError.from(cause).message;
      set({ busy: false, review: undefined, error });
    }
  };
  /** @type {(selector: string, label: string, onclick: () => void) => Content} */
  const button = (selector, label, onclick) => h(selector, { key: label, disabled: busy, onclick }, label);
  if (session.leaving)
    return [
      h("span", {}, "Discard your changes?"),
      button("button", "Keep editing", () => set({ leaving: false })),
      button("button.danger", "Discard", () => dialog.close()),
    ];
  const cancel = button("button", "Cancel", () =>
    editor.text() === session.original ? dialog.close() : set({ leaving: true }),
  );
  if (!review)
    return [cancel, button("button.primary", "Review changes", () => run(() => draft.review(editor.text())))];
  const { choices = {}, apply } = review;
  return [
    cancel,
    button("button", "Back", () => (set({ review: undefined }), editor.focus())),
    Object.entries(choices).map(([label, step]) => button("button.primary", label, () => run(step))),
    apply && button("button.primary", "Save", () => run(apply)),
  ];
}

/**
 * @param {Context} context
 * @param {Session} session
 */
function filePicker(context, session) {
  /** @param {Event} event */
  async function onchange(event) {
    const file = /** @type {HTMLInputElement} */ (event.target).files?.[0];
    if (!file) return;
    session.error = file.size > FILE_BYTES_MAX ? `${file.name} is larger than 3 MiB.` : "";
    if (!session.error) session.editor.replace(await file.text());
    context.redraw();
  }
  return h("input", { type: "file", accept: ".yaml,.yml,.json", "aria-label": "Open a file", onchange });
}
