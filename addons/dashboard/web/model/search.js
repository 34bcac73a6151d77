// Finds kinds and objects by name, and words in log lines.

import { namesOf } from "./kinds.js";
import { pairs } from "./resources.js";

/** @typedef {{ kind: Kind, object?: Named }} Hit */

/** @param {string} text */
export function wordsOf(text) {
  return text
    .toLowerCase()
    .split(/\s+/)
    .filter((word) => word && word !== "!");
}

/**
 * Kinds and objects that match every word, best first. A word matches part of an object's name, or the whole of its
 * namespace, of a label, or of a name of its kind.
 * @param {{ kind: Kind, objects: Named[] }[]} catalogue
 * @param {string} text
 * @returns {Hit[]}
 */
export function search(catalogue, text) {
  const words = wordsOf(text);
  /** @type {(names: string[]) => number} */
  const closeness = (names) =>
    words.some((word) => names.includes(word))
      ? 0
      : words.some((word) => names.some((name) => name.startsWith(word)))
        ? 2
        : 4;
  const hits = catalogue.flatMap(({ kind, objects }) => {
    const aliases = [...namesOf(kind), kind.title.toLowerCase()];
    /** @type {(Hit & { rank: number })[]} */
    const found = [];
    if (words.every((word) => aliases.some((alias) => alias.includes(word))))
      found.push({ kind, rank: closeness(aliases) });
    for (const object of objects) {
      const name = object.name.toLowerCase();
      const exact = [
        ...aliases,
        object.namespace,
        ...pairs(object.labels).map((label) => label.toLowerCase()),
      ];
      if (words.every((word) => name.includes(word) || exact.includes(word)))
        found.push({ kind, object, rank: closeness([name]) + 1 });
    }
    return found;
  });
  return hits.sort((a, b) => a.rank - b.rank);
}

/**
 * Whether the text has every word, and none of those that start with `!`.
 * @param {string} text
 * @param {string[]} words
 */
export function hasWords(text, words) {
  const lower = words.length > 0 ? text.toLowerCase() : "";
  return words.every((word) =>
    word.startsWith("!") ? !lower.includes(word.slice(1)) : lower.includes(word),
  );
}

/**
 * Splits text so that every second part is one of the words.
 * @param {string} text
 * @param {string[]} words
 */
export function splitAtWords(text, words) {
  const wanted = words.filter((word) => !word.startsWith("!"));
  if (wanted.length === 0) return [text];
  const escaped = wanted.map((word) => word.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return text.split(new RegExp(`(${escaped.join("|")})`, "i"));
}
