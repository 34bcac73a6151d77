// Filters, sorts and pages the rows of a table.

import { pairs } from "./resources.js";
import { wordsOf } from "./search.js";
import { qualifiedName } from "./usage.js";

const PAGE_SIZE = 50;
/** @type {Tone[]} */
export const WORST_FIRST = ["bad", "busy", "good", "neutral"];
const { compare } = new Intl.Collator("en", { numeric: true });

/**
 * @param {Cell | string | number | undefined} value
 * @returns {Cell}
 */
export function toCell(value) {
  const cell = value ?? "";
  return typeof cell === "object" ? cell : { text: String(cell) };
}

/**
 * Keeps the objects that match every word. A word matches part of a cell, or a whole label as `key=value`.
 * A leading `!` negates it.
 * @template {KubeObject} T
 * @param {T[]} objects
 * @param {Columns<T>} columns
 * @param {string} text
 */
export function filter(objects, columns, text) {
  const words = wordsOf(text);
  if (words.length === 0) return objects;
  return objects.filter((object) => {
    const cells = Object.values(columns).map((column) => toCell(column(object)).text.toLowerCase());
    const labels = pairs(object.metadata.labels).map((label) => label.toLowerCase());
    /** @param {string} word */
    const matches = (word) => labels.includes(word) || cells.some((cell) => cell.includes(word));
    return words.every((word) => (word.startsWith("!") ? !matches(word.slice(1)) : matches(word)));
  });
}

/**
 * Sorts by a column, then by name. A status column puts problems first.
 * @template {KubeObject} T
 * @param {T[]} objects
 * @param {Columns<T>[string]} column
 */
export function sort(objects, column, descending = false) {
  const rows = objects.map((object) => {
    const { text, tone, order = tone ? WORST_FIRST.indexOf(tone) : -1 } = toCell(column(object));
    return { object, text, order, name: qualifiedName(object) };
  });
  const sign = descending ? -1 : 1;
  rows.sort((a, b) => sign * (a.order - b.order || compare(a.text, b.text)) || compare(a.name, b.name));
  return rows.map(({ object }) => object);
}

/**
 * The requested page, or the nearest that exists.
 * @template T
 * @param {T[]} rows
 */
export function paginate(rows, requested = "") {
  const pages = Math.max(1, Math.ceil(rows.length / PAGE_SIZE));
  const page = Math.min(pages, Math.max(1, parseInt(requested) || 1));
  return { page, pages, rows: rows.slice((page - 1) * PAGE_SIZE, page * PAGE_SIZE) };
}
