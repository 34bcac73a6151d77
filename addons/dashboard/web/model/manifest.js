// Objects as the YAML that users read and write.

import { isMap, without } from "./json.js";

export const LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration";
const SERVER_METADATA = ["creationTimestamp", "generation", "managedFields", "resourceVersion", "uid"];
const TEXT_LENGTH_MAX = 3 * 1024 * 1024;
const OBJECTS_MAX = 200;
const DEPTH_MAX = 500;
const DIFF_TIMEOUT_MS = 2000;
/** Types of YAML 1.1 that kubectl reads as strings or that JSON lacks. */
const UNUSED_TAGS = /:(binary|omap|pairs|set|timestamp)$/;

/** A mistake in the user's text. */
export class ManifestError extends Error {}

/**
 * The part of an object that an edit can change.
 * @param {Json} object
 * @param {Kind} kind
 * @returns {Json}
 */
export function editable(object, kind) {
  const ownsStatus = kind.subresources?.includes("status") ?? true;
  return {
    ...without(object, ownsStatus ? ["status"] : []),
    metadata: without(object.metadata, SERVER_METADATA),
  };
}

/**
 * Reads the API server's JSON without rounding large integers.
 * @param {Libraries["editor"]} library
 * @param {string} text
 * @returns {Json}
 */
export function parseExactly({ parse }, text) {
  return parse(text, { intAsBigInt: true, uniqueKeys: false });
}

/**
 * Quotes the strings that either version of YAML would read as another type.
 * @param {Libraries["editor"]} library
 * @param {unknown} value
 */
export function toYaml({ stringify }, value) {
  if (value === undefined) return "";
  const layout = { lineWidth: 0, indentSeq: false, aliasDuplicateObjects: false, sortMapEntries: true };
  return stringify(value, {
    ...layout,
    version: "1.1",
    compat: "core",
    // A key named `<<` must be quoted, not written as a merge key.
    customTags: (tags) =>
      tags.map((tag) =>
        typeof tag !== "string" && tag.tag.endsWith(":merge") ? { ...tag, identify: () => false } : tag,
      ),
  });
}

/**
 * Reads objects as kubectl does: YAML 1.1 or JSON, with several documents, empty ones and lists.
 * @param {Libraries["editor"]} library
 * @param {string} text
 * @returns {Json[]}
 */
export function parseObjects({ LineCounter, parseAllDocuments }, text) {
  if (text.length > TEXT_LENGTH_MAX) throw new ManifestError("The text is longer than 3 MiB.");
  const lineCounter = new LineCounter();
  const documents = parseAllDocuments(text, {
    version: "1.1",
    intAsBigInt: true,
    prettyErrors: false,
    lineCounter,
    customTags: (tags) =>
      tags.filter((tag) => typeof tag === "string" || !(UNUSED_TAGS.test(tag.tag) || tag.format === "TIME")),
  });
  const objects = documents.flatMap((document) => {
    /** @type {(offset: number, message: string) => Error} */
    const at = (offset, message) => new ManifestError(`Line ${lineCounter.linePos(offset).line}: ${message}`);
    const [error] = document.errors;
    if (error) throw at(error.pos[0], error.message);
    try {
      const value = document.toJS();
      checkValues(value);
      return objectsIn(value);
    } catch (cause) {
      throw at(document.contents?.range[0] ?? 0, /** @type {Error} */ (cause).message);
    }
  });
  if (objects.length === 0) throw new ManifestError("The text has no object.");
  if (objects.length > OBJECTS_MAX) throw new ManifestError(`The text has more than ${OBJECTS_MAX} objects.`);
  return objects;
}

/**
 * Refuses what JSON cannot hold.
 * @param {unknown} value
 */
function checkValues(value, depth = 0) {
  if (depth > DEPTH_MAX) throw new Error("The object is nested too deeply, or contains itself.");
  if (typeof value === "number" && !Number.isFinite(value))
    throw new Error(`${value} is not a valid number.`);
  if (typeof value === "object")
    for (const inner of Object.values(value ?? {})) checkValues(inner, depth + 1);
}

/**
 * @param {unknown} value
 * @returns {Json[]}
 */
function objectsIn(value) {
  if (value === null) return [];
  if (!isMap(value) || typeof value.apiVersion !== "string" || typeof value.kind !== "string")
    throw new Error("An object needs apiVersion and kind.");
  if (value.kind.endsWith("List") && Array.isArray(value.items)) return value.items.flatMap(objectsIn);
  if (!/^([a-z0-9][-a-z0-9.]*\/)?[a-z][-a-z0-9]*$/.test(value.apiVersion))
    throw new Error(`"${value.apiVersion}" is not an API version.`);
  const { name, generateName, namespace = "" } = value.metadata ?? {};
  if (typeof (name || generateName) !== "string" || typeof namespace !== "string")
    throw new Error("An object needs metadata.name. Its name and namespace must be strings.");
  if ([name, namespace].some((text) => /^\.\.?$/.test(text)))
    throw new Error('A name may not be "." or "..".');
  return [value];
}

/**
 * Replaces the values of two versions of a Secret with marks that show only whether they differ.
 * @param {Json | undefined} before
 * @param {Json} after
 */
export function maskSecret(before, after) {
  /** @type {(own: Json | undefined, other: Json | undefined, side: string) => Json | undefined} */
  const mask = (own, other, side) =>
    own && {
      ...own,
      metadata: {
        ...own.metadata,
        annotations: own.metadata.annotations && without(own.metadata.annotations, [LAST_APPLIED]),
      },
      data: Object.fromEntries(
        Object.entries(own.data ?? {}).map(([key, value]) => [
          key,
          other?.data?.[key] === value ? "(hidden)" : `(hidden ${side} value)`,
        ]),
      ),
    };
  return [mask(before, after, "old"), mask(after, before, "new")];
}

/**
 * The changed lines of two values' YAML, in groups with some context. Each line starts with `+`, `-` or a space.
 * @param {Libraries["editor"]} library
 * @param {unknown} before
 * @param {unknown} after
 */
export function diff(library, before, after) {
  const [old, next] = [toYaml(library, before), toYaml(library, after)];
  const patch = library.structuredPatch("", "", old, next, "", "", { context: 4, timeout: DIFF_TIMEOUT_MS });
  /** @type {(text: string, sign: string) => string[]} */
  const all = (text, sign) =>
    text
      .split("\n")
      .slice(0, -1)
      .map((line) => sign + line);
  return patch?.hunks.map(({ lines }) => lines) ?? [[...all(old, "-"), ...all(next, "+")]];
}
