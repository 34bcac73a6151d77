// Merges a user's edit with the changes that others made to the object meanwhile.

import { equal, isMap } from "./json.js";

/** @typedef {{ path: string, mine: unknown, theirs: unknown }} Conflict */

/**
 * A three-way merge. Maps merge by key, and lists of named items by name. A conflict takes the preferred side's value.
 * @param {unknown} base The value when the edit began.
 * @param {unknown} mine
 * @param {unknown} theirs
 * @param {"mine" | "theirs"} preferred
 * @returns {{ value: unknown, conflicts: Conflict[] }}
 */
export function merge(base, mine, theirs, preferred, path = "") {
  if (equal(base, mine)) return { value: theirs, conflicts: [] };
  if (equal(base, theirs) || equal(mine, theirs)) return { value: mine, conflicts: [] };
  const isList = Array.isArray(mine);
  const [old, own, other] = [base ?? (isList ? [] : {}), mine, theirs].map(isList ? byName : byKey);
  if (!old || !own || !other)
    return { value: preferred === "mine" ? mine : theirs, conflicts: [{ path, mine, theirs }] };
  // Order can matter in a list, so it follows the user's if they added, removed or moved an item.
  const [first, second] = equal([...old.keys()], [...own.keys()]) ? [other, own] : [own, other];
  const parts = [...new Set([...first.keys(), ...second.keys()])].map((key) => {
    const inner = isList ? `${path}[${key}]` : path ? `${path}.${key}` : key;
    return { key, ...merge(old.get(key), own.get(key), other.get(key), preferred, inner) };
  });
  const kept = parts.filter(({ value }) => value !== undefined);
  return {
    value: isList
      ? kept.map(({ value }) => value)
      : Object.fromEntries(kept.map(({ key, value }) => [key, value])),
    conflicts: parts.flatMap(({ conflicts }) => conflicts),
  };
}

/**
 * @param {unknown} value
 * @returns {Map<string, unknown> | undefined}
 */
function byKey(value) {
  return isMap(value) ? new Map(Object.entries(value)) : undefined;
}

/**
 * @param {unknown} value
 * @returns {Map<string, unknown> | undefined}
 */
function byName(value) {
  if (!Array.isArray(value) || !value.every((item) => typeof item?.name === "string")) return undefined;
  const items = new Map(value.map((item) => [item.name, item]));
  return items.size === value.length ? items : undefined;
}
