// One line of a log, with its colours and the search's matches.

import { splitAtWords } from "../model/search.js";
import { h } from "./dom.js";

/** @import { LogLine } from "../api/logs.js" */
/** @typedef {{ label: string, hue: number, words: string[], timestamps: boolean, ansi?: Libraries["ansi"] }} Options */

/** A line that changes its colour more often is shown plain. */
const SPANS_MAX = 200;
const ERROR = /\b(ERROR|FATAL|PANIC|CRITICAL)\b|^[EF]\d{4} |level"?[=:] ?"?(error|fatal)|\[error\]/;
const WARNING = /\bWARN(ING)?\b|^W\d{4} |level"?[=:] ?"?warn|\[warn\]/;

/** @type {WeakMap<LogLine, { options: string, element: VirtualElement }>} Most lines are the same in every redraw. */
const drawn = new WeakMap();

/**
 * @param {LogLine} line
 * @param {Options} options
 */
export function logLine(line, { label, hue, words, timestamps, ansi }) {
  const options = [label, hue, words, timestamps, Boolean(ansi)].join(" ");
  const cached = drawn.get(line);
  if (cached?.options === options) return cached.element;
  /** @param {string} text */
  const marked = (text) =>
    splitAtWords(text, words).map((part, index) => (index % 2 ? h("mark", {}, part) : part));
  const spans = line.coloured && ansi?.Anser.ansiToJson(line.coloured, { remove_empty: true });
  const level = ERROR.test(line.text) ? "span.error" : WARNING.test(line.text) ? "span.warning" : "span";
  const element = h(
    "div",
    { key: `${label} ${line.number}` },
    timestamps && h("span.muted", {}, line.time),
    label && h("span.source", { style: `--hue: ${hue}` }, `${label} `),
    spans && spans.length <= SPANS_MAX
      ? spans.map((span) => h("span.ansi", { style: styleOf(span) }, marked(span.content)))
      : h(level, {}, marked(line.text)),
  );
  drawn.set(line, { options, element });
  return element;
}

/** @param {{ fg: string, bg: string, decorations: string[] }} span */
function styleOf({ fg, bg, decorations }) {
  /** @type {(name: string, rgb: string) => string | false} */
  const colour = (name, rgb) => /^[\d, ]+$/.test(rgb) && `--${name}: rgb(${rgb})`;
  const declarations = [
    colour("ink", fg),
    colour("paper", bg),
    decorations.includes("bold") && "font-weight: 700",
    decorations.includes("dim") && "opacity: 0.7",
    decorations.includes("italic") && "font-style: italic",
    decorations.includes("underline") && "text-decoration: underline",
  ];
  return declarations.filter(Boolean).join(";");
}
