// Small elements that many views share.

import { duration } from "../model/format.js";
import { toCell } from "../model/listing.js";
import { withQuery } from "../model/route.js";
import { h, valueOf } from "./dom.js";

/**
 * @param {string} title
 * @param {Content[]} content
 */
export function card(title, ...content) {
  return h("section.card", { key: title, "aria-label": title }, h("h2", {}, title), content);
}

/**
 * Stands in for content that is absent.
 * @param {string} title
 * @param {Content[]} details
 */
export function placeholder(title, ...details) {
  return h(
    "div.placeholder",
    {},
    h("strong", {}, title),
    details.map((detail) => detail && h("p", {}, detail)),
  );
}

/**
 * Shows data once it is there, and otherwise why it is not. Data stays visible during an outage.
 * @template T
 * @param {Remote<T>} remote
 * @param {(value: T) => Content} view
 * @returns {Content}
 */
export function loaded({ value, error }, view) {
  if (value !== undefined && (!error || error.transient)) return view(value);
  if (!error) return h("div.placeholder", { "aria-busy": true }, "Loading…");
  return placeholder(error.code === 403 ? "You do not have access" : "Could not load", error.message);
}

/** @param {Health} health */
export function badge({ text, tone }) {
  return h(`span.badge.${tone}`, {}, text);
}

/**
 * @param {Context} context
 * @param {Cell | string | number | undefined} value
 * @returns {Content}
 */
export function cell({ now, namespace }, value) {
  const { text, tone, href, time, share } = toCell(value);
  if (time) return h("time", { title: new Date(time).toLocaleString() }, duration(now - time));
  if (tone) return badge({ text, tone });
  if (href) return h("a", { href: withQuery(href, { namespace }) }, text);
  if (share !== undefined)
    return [h("progress", { value: share, title: `${Math.round(share * 100)}% of allocatable` }), text];
  return text || h("span.muted", {}, "–");
}

/**
 * @param {Context} context
 * @param {string} label
 */
export function filterBox({ route, setQuery }, label) {
  return h("input", {
    id: "filter",
    type: "search",
    placeholder: label,
    "aria-label": label,
    autocomplete: "off",
    value: route.query.filter ?? "",
    oninput: (event) => setQuery({ filter: valueOf(event), page: "" }),
  });
}

/**
 * A checkbox whose state is the query parameter `name`.
 * @param {Context} context
 * @param {string} name
 * @param {string} label
 */
export function toggle({ route, setQuery }, name, label) {
  const checked = Boolean(route.query[name]);
  return h(
    "label",
    {},
    h("input", { type: "checkbox", checked, onchange: () => setQuery({ [name]: checked ? "" : "1" }) }),
    label,
  );
}

/**
 * @param {string} label
 * @param {string[][]} options The value and, if it differs, the text of each option.
 * @param {string} value
 * @param {(value: string) => void} onChange
 */
export function select(label, options, value, onChange) {
  const attributes = { id: label.toLowerCase(), "aria-label": label, value };
  const items = options.map(([value, text = value]) => h("option", { key: value, value }, text));
  return h(
    "label",
    {},
    label,
    h("select", { ...attributes, onchange: (event) => onChange(valueOf(event)) }, items),
  );
}
