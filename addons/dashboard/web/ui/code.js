// A CodeMirror editor for YAML.

const THEME = {
  "&": { height: "100%", fontSize: "var(--code-size)", color: "var(--text)" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.55" },
  "& .cm-content": { caretColor: "var(--text)" },
  "& .cm-gutters, & .cm-panels": { color: "var(--muted)", background: "var(--page)", border: "none" },
  "& .cm-activeLine": { background: "color-mix(in srgb, var(--accent) 8%, transparent)" },
  "& .cm-textfield, & .cm-button": {
    color: "var(--text)",
    background: "var(--surface)",
    fontSize: "inherit",
  },
};

/**
 * The editor lives in a shadow root, where CodeMirror uses constructed style sheets. The policy forbids its others.
 * @param {Libraries["editor"]} library
 * @param {string} text
 * @param {string} hint Shown while it is empty.
 */
export function createEditor(library, text, hint) {
  const { EditorView, HighlightStyle, keymap, tags } = library;
  const element = document.createElement("div");
  const root = element.attachShadow({ mode: "open" });
  const colours = HighlightStyle.define([
    { tag: tags.propertyName, color: "var(--accent)" },
    { tag: tags.string, color: "var(--string)" },
    { tag: [tags.comment, tags.meta], color: "var(--muted)" },
  ]);
  const view = new EditorView({
    doc: text,
    root,
    parent: root,
    extensions: [
      library.lineNumbers(),
      library.foldGutter(),
      library.highlightActiveLine(),
      library.history(),
      library.search({ top: true }),
      library.placeholder(hint),
      library.yamlLanguage(),
      library.syntaxHighlighting(colours),
      keymap.of([
        ...library.defaultKeymap,
        ...library.historyKeymap,
        ...library.searchKeymap,
        library.indentWithTab,
      ]),
      EditorView.contentAttributes.of({ "aria-label": "YAML" }),
      EditorView.domEventHandlers({ beforeinput: typeOverSelection }),
      EditorView.theme(THEME),
    ],
  });
  return {
    element,
    text: () => view.state.doc.toString(),
    /** @param {string} insert */
    replace: (insert) => view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert } }),
    focus: () => view.focus(),
    destroy: () => view.destroy(),
  };
}

/**
 * Left to itself, Chromium gives the new text an inline style, which the policy forbids.
 * @param {InputEvent} event
 * @param {InstanceType<Libraries["editor"]["EditorView"]>} view
 */
function typeOverSelection({ inputType, data }, view) {
  if (inputType !== "insertText" || !data || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}
