// The search dialog, which finds kinds, and objects of every kind that the user may list.

import { NAMES_MAX } from "../api/discovery.js";
import { count } from "../model/format.js";
import { groupOf, pageOf } from "../model/resources.js";
import { href, withQuery } from "../model/route.js";
import { search } from "../model/search.js";
import { openLiveDialog } from "../ui/dialog.js";
import { h, valueOf } from "../ui/dom.js";
import { placeholder } from "../ui/widgets.js";

const HITS_MAX = 50;
/** Their objects only repeat the names of others. */
const REPETITIVE = /^(events|events\.events\.k8s\.io|componentstatuses|.*\.metrics\.k8s\.io)$/;

/** @param {Context} context */
export function openSearch(context) {
  const state = { text: "", selected: 0, started: false };
  openLiveDialog(context, "Search", "search", (context, dialog) => {
    const { hits, notes } = find(context, state.text, state.started);
    const shown = hits.slice(0, HITS_MAX);
    state.selected = Math.max(0, Math.min(state.selected, shown.length - 1));
    dialog.onclick = (event) => {
      if (event.target === dialog) dialog.close();
    };
    /** @param {Event} event */
    const onkeydown = (event) => {
      const { key } = /** @type {KeyboardEvent} */ (event);
      /** @type {() => HTMLElement | null} */
      const selected = () => dialog.querySelector("[aria-current]");
      if (!["Enter", "ArrowDown", "ArrowUp"].includes(key)) return;
      event.preventDefault();
      if (key === "Enter") return selected()?.click();
      state.selected += key === "ArrowDown" ? 1 : -1;
      context.redraw();
      selected()?.scrollIntoView({ block: "nearest" });
    };
    /** @param {Event} event */
    const oninput = (event) => {
      Object.assign(state, { text: valueOf(event), selected: 0, started: true });
      context.redraw();
    };
    const label = "Search by kind, name or label=value";
    const rows = shown.map((hit, index) => row(context, hit, index === state.selected, () => dialog.close()));
    return [
      h("input", {
        placeholder: label,
        "aria-label": label,
        autocomplete: "off",
        autocapitalize: "off",
        oninput,
        onkeydown,
      }),
      h("div.hits", {}, rows.length > 0 ? rows : placeholder("Nothing found")),
      h(
        "footer",
        {},
        h("small.muted", { role: "status" }, notes.join(" ")),
        h("button.push", { onclick: () => dialog.close() }, "Close"),
      ),
    ];
  });
}

/**
 * @param {Context} context
 * @param {string} text
 * @param {boolean} withObjects They are read only once the user types.
 */
function find({ cluster, namespace }, text, withObjects) {
  cluster.refreshKinds("search");
  const kinds = (cluster.kinds().value ?? []).filter((kind) => cluster.may("list", kind, { namespace }));
  const catalogue = kinds.map((kind) => {
    const remote = withObjects && !REPETITIVE.test(kind.id) ? cluster.names(kind, namespace) : undefined;
    return { kind, remote, objects: remote?.value?.objects ?? [] };
  });
  const hits = search(catalogue, text);
  /** @param {(entry: (typeof catalogue)[number]) => unknown} test */
  const titles = (test) => catalogue.flatMap((entry) => (test(entry) ? entry.kind.title : [])).join(", ");
  const failed = titles(({ remote }) => remote?.error);
  const cut = titles(({ remote }) => remote?.value?.complete === false);
  const notes = [
    titles(({ remote }) => remote && !remote.value && !remote.error)
      ? "Searching…"
      : `${count(hits.length)} found in ${namespace ? `namespace ${namespace} and the cluster` : "all namespaces"}.`,
    failed && `Could not read ${failed}.`,
    cut && `Only the first ${count(NAMES_MAX)} ${cut} were searched.`,
  ];
  return { hits, notes };
}

/**
 * @param {Context} context
 * @param {import("../model/search.js").Hit} hit
 * @param {boolean} selected
 * @param {() => void} onclick
 */
function row({ namespace }, { kind, object }, selected, onclick) {
  const target = withQuery(object ? pageOf(kind, object) : href([kind.id]), { namespace });
  return h(
    "a",
    { href: target, "aria-current": selected, onclick },
    h("span", {}, object?.name ?? kind.title),
    h("small.muted", {}, object ? object.namespace : groupOf(kind.apiVersion)),
    h("span.badge.neutral.push", {}, object ? kind.kind : "List"),
  );
}
