// Tables. The order and page of a sortable table are part of the page's address.

import { count } from "../model/format.js";
import { paginate, sort } from "../model/listing.js";
import { h } from "./dom.js";
import { cell } from "./widgets.js";

/**
 * @template {object} T
 * @param {Context} context
 * @param {Columns<T>} columns
 * @param {(T & Partial<KubeObject>)[]} rows
 * @param {(title: string) => Content} heading
 */
export function table(context, columns, rows, heading = (title) => h("th", {}, title)) {
  /** @param {T} row */
  const cells = (row) =>
    Object.entries(columns).map(([title, column]) =>
      h("td", { "data-column": title }, cell(context, column(row))),
    );
  const head = h("thead", {}, h("tr", {}, Object.keys(columns).map(heading)));
  const body = rows.map((row) => h("tr", { key: row.metadata?.uid }, cells(row)));
  return h("div.scroll", {}, h("table", {}, head, h("tbody", {}, body)));
}

/**
 * @template {KubeObject} T
 * @param {Context} context
 * @param {Columns<T>} columns
 * @param {T[]} objects
 */
export function sortableTable(context, columns, objects) {
  const {
    route: { query },
    setQuery,
  } = context;
  const sorted = Object.hasOwn(columns, query.sort) ? query.sort : Object.keys(columns)[0];
  const descending = Boolean(query.descending);
  const { page, pages, rows } = paginate(sort(objects, columns[sorted], descending), query.page);
  /** @param {string} title */
  const heading = (title) => {
    const onclick = () =>
      setQuery({ sort: title, descending: title === sorted && !descending ? "1" : "", page: "" });
    return h(
      "th",
      { "aria-sort": title === sorted && (descending ? "descending" : "ascending") },
      h("button", { onclick }, title),
    );
  };
  /**
   * @param {string} label
   * @param {number} target
   */
  const turn = (label, target) =>
    h(
      "button",
      { disabled: target < 1 || target > pages, onclick: () => setQuery({ page: String(target) }) },
      label,
    );
  return [
    table(context, columns, rows, heading),
    pages > 1 &&
      h(
        "div.pager",
        {},
        h("span", {}, `Page ${count(page)} of ${count(pages)}`),
        turn("Previous", page - 1),
        turn("Next", page + 1),
      ),
  ];
}
