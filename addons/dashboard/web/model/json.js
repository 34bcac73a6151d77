// Values of unknown shape, such as the fields of custom resources. Integers may be bigints, so that none is rounded.

/**
 * @param {unknown} value
 * @returns {value is Json}
 */
export function isMap(value) {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/**
 * Parses the API server's JSON. Large integers stay exact in browsers that show a reviver the source text.
 * @param {string} text
 */
export function parseJson(text) {
  /** @type {(key: string, value: unknown, context?: { source?: string }) => unknown} */
  const revive = (_, value, { source = "" } = {}) =>
    /^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? BigInt(source) : value;
  return JSON.parse(text, /[:,[]-?\d{16}/.test(text) ? revive : undefined);
}

/**
 * JSON with sorted keys.
 * @param {unknown} value
 * @returns {string}
 */
export function toJson(value) {
  if (typeof value === "bigint") return String(value);
  if (Array.isArray(value)) return `[${value.map(toJson).join(",")}]`;
  if (!isMap(value)) return JSON.stringify(value) ?? "null";
  const keys = Object.keys(value).filter((key) => value[key] !== undefined);
  return `{${keys.sort().map((key) => `${JSON.stringify(key)}:${toJson(value[key])}`)}}`;
}

/**
 * @param {unknown} a
 * @param {unknown} b
 */
export function equal(a, b) {
  return (a === undefined) === (b === undefined) && toJson(a) === toJson(b);
}

/**
 * Any value as text for display.
 * @param {unknown} value
 */
export function toText(value) {
  if (value === undefined || value === null) return "";
  return typeof value === "string" ? value : toJson(value);
}

/**
 * @template T
 * @param {Record<string, T> | undefined} map
 * @param {string[]} keys
 */
export function without(map, keys) {
  return Object.fromEntries(Object.entries(map ?? {}).filter(([key]) => !keys.includes(key)));
}

/**
 * The plain values inside a value, with their paths. A list of plain values counts as one.
 * @param {unknown} value
 * @returns {{ path: string, text: string }[]}
 */
export function leaves(value, path = "") {
  if (isMap(value))
    return Object.entries(value).flatMap(([key, inner]) => leaves(inner, path ? `${path}.${key}` : key));
  if (!Array.isArray(value)) return [{ path, text: toText(value) }];
  if (value.some(isMap)) return value.flatMap((item, index) => leaves(item, `${path}[${index}]`));
  return [{ path, text: value.map((item) => toText(item) || '""').join(", ") }];
}
