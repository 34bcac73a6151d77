// Small elements that many views share.

import { duration } from "../model/format.js";
import { kindFor } from "../model/kinds.js";
import { toCell } from "../model/listing.js";
import { pageOf } from "../model/resources.js";
import { withQuery } from "../model/route.js";
import { notify } from "./dialog.js";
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

/** @param {string} action */
export function forbidden(action) {
  return placeholder("You do not have access", `Your role does not allow you to ${action}.`);
}

/**
 * @param {string} label
 * @param {() => string} text
 */
export function copyButton(label, text) {
  const onclick = () =>
    navigator.clipboard.writeText(text()).then(
      () => notify("Copied"),
      () => notify("The browser did not allow copying"),
    );
  return h("button", { onclick }, label);
}

/**
 * @param {string[][]} hunks Lines that start with `+`, `-` or a space.
 */
export function diffView(hunks) {
  /** @type {Record<string, string>} */
  const tags = { "+": "ins", "-": "del" };
  const groups = hunks.map((lines) =>
    h(
      "pre",
      {},
      lines.map((line) => h(tags[line[0]] ?? "span", {}, line)),
    ),
  );
  return h("div.diff", {}, groups);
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
export function cell({ cluster, now, namespace }, value) {
  const { text, tone, time, share, target, content, ...rest } = toCell(value);
  const kind = target && kindFor(cluster.kinds().value ?? [], target);
  const href = kind ? pageOf(kind, target) : rest.href;
  if (content) return content;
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
