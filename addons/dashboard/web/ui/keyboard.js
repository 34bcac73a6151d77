// Keyboard shortcuts and their help.

import { LISTED, RESOURCES } from "../model/resources.js";
import { openDialog } from "./dialog.js";
import { h, render } from "./dom.js";

/** @type {Record<string, { title: string, run: () => void }>} */
const SHORTCUTS = {
  "/": { title: "Filter", run: () => document.getElementById("filter")?.focus() },
  n: { title: "Choose a namespace", run: () => document.getElementById("namespace")?.focus() },
  j: { title: "Next row", run: () => moveFocus(1) },
  k: { title: "Previous row", run: () => moveFocus(-1) },
  ":": { title: "Search all kinds (also Ctrl+K)", run: () => press(":") },
  a: { title: "Apply YAML", run: () => press("a") },
  e: { title: "Edit the open object", run: () => press("e") },
  y: { title: "Show its YAML", run: () => press("y") },
  l: { title: "Show its logs", run: () => press("l") },
  s: { title: "Open a terminal in it", run: () => press("s") },
  "?": { title: "This help", run: showShortcuts },
};

let previousKey = "";

/** @param {KeyboardEvent} event */
export function handleKey(event) {
  const target = /** @type {HTMLElement} */ (event.target);
  if (document.querySelector("dialog[open]") || target.closest(".screen")) return;
  if ((event.ctrlKey || event.metaKey) && event.key === "k") {
    event.preventDefault();
    press(":");
  }
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (target.matches("input:not([type=checkbox]), select")) {
    if (event.key === "Escape") target.blur();
    if (target.id === "filter" && ["Enter", "ArrowDown"].includes(event.key)) {
      event.preventDefault();
      moveFocus(1);
    }
    return;
  }
  if (previousKey === "g") {
    [...document.links].find((link) => link.dataset.key === event.key)?.click();
  } else if (Object.hasOwn(SHORTCUTS, event.key)) {
    event.preventDefault();
    SHORTCUTS[event.key].run();
  }
  previousKey = event.key;
}

/** @param {string} key */
function press(key) {
  /** @type {HTMLElement | null} */ (document.querySelector(`[data-shortcut="${key}"]`))?.click();
}

/** @param {number} step */
function moveFocus(step) {
  const rows = [...document.querySelectorAll("main tbody tr:has(a)")];
  rows[rows.findIndex((row) => row.contains(document.activeElement)) + step]?.querySelector("a")?.focus();
}

export function showShortcuts() {
  const pages = [
    { key: "o", title: "Overview" },
    { key: "a", title: "All kinds" },
    ...LISTED.map((resource) => RESOURCES[resource]),
  ];
  const rows = [
    ...Object.entries(SHORTCUTS).map(([key, { title }]) => [key, title]),
    ...pages.flatMap(({ key, title }) => (key ? [[`g ${key}`, title]] : [])),
  ].map(([keys, title]) => [h("dt", {}, h("kbd", {}, keys)), h("dd", {}, title)]);
  const title = "Keyboard shortcuts";
  openDialog(title, (dialog) =>
    render(dialog, [
      h("h2", {}, title),
      h("dl.shortcuts", {}, rows),
      h("footer", {}, h("button", { onclick: () => dialog.close() }, "Close")),
    ]),
  );
}
