// Mirrors a collection: lists it, then watches from the last resource version seen.

import { parseJson } from "../model/json.js";
import { LAST_APPLIED } from "../model/manifest.js";
import { withQuery } from "../model/route.js";
import { qualifiedName } from "../model/usage.js";
import { ApiError } from "./client.js";
import { readLines, repeat } from "./streams.js";

/** @import { Client } from "./client.js" */

const LIST_CHUNK = 500;
export const OBJECTS_MAX = 50_000;
const EVENT_LENGTH_MAX = 8 * 1024 * 1024;
const WATCH_TIMEOUT_S = 300;
const RENEW_PAUSE_MS = 250;
export const TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";

/**
 * Publishes the objects at `path` by UID. The last state stays published during an outage and a new list.
 * @param {Client} client
 * @param {string} path
 * @param {Feed<Map<string, KubeObject>>} feed
 * @param {string} [accept] With `TABLE`, the objects have their printed rows.
 */
export function mirror(client, path, feed, accept = "application/json") {
  const unpack = unpacker();
  /** @type {Map<string, KubeObject>} */
  let objects = new Map();
  let resourceVersion = "";

  /** @param {() => void} connected */
  async function watch(connected) {
    const query = {
      watch: true,
      allowWatchBookmarks: true,
      timeoutSeconds: WATCH_TIMEOUT_S,
      resourceVersion,
    };
    const response = await client.fetch(withQuery(path, query), {
      signal: feed.signal,
      headers: { Accept: accept },
      timeoutMs: (WATCH_TIMEOUT_S + 30) * 1000,
    });
    connected();
    feed.publish(objects);
    for await (const lines of readLines(response, EVENT_LENGTH_MAX)) {
      for (const line of lines) {
        const { type, object } = parseJson(line);
        if (type === "ERROR") throw new ApiError(object.code, object.message);
        for (const item of unpack(object, [object])) {
          if (type === "DELETED") objects.delete(keyOf(item));
          else if (type !== "BOOKMARK") store(objects, item);
        }
        resourceVersion = object.metadata.resourceVersion;
        feed.publish(objects);
      }
    }
  }

  return repeat(feed, RENEW_PAUSE_MS, async (connected) => {
    if (!resourceVersion) {
      ({ objects, resourceVersion } = await list(client, path, feed.signal, accept, unpack));
      feed.publish(objects);
    }
    try {
      await watch(connected);
    } catch (cause) {
      // 410: the version was compacted. 504: it is ahead of the server, as after a restore.
      const { code, transient } = ApiError.from(cause);
      if (code === 410 || code === 504 || !transient) resourceVersion = "";
      if (code !== 410) throw cause;
    }
  });
}

/** Returns a function that reads the rows of a Table. Only a watch's first event defines the columns. */
function unpacker() {
  /** @type {Json[]} */
  let columns = [];
  /** @type {(body: Json, otherwise: KubeObject[]) => KubeObject[]} */
  return (body, otherwise) => {
    if (body.kind !== "Table" || body.apiVersion !== "meta.k8s.io/v1") return otherwise;
    if (body.columnDefinitions?.length) columns = body.columnDefinitions;
    return (body.rows ?? []).map((/** @type {Json} */ { object, cells }) => ({
      ...object,
      printed: { columns, cells },
    }));
  };
}

/**
 * @param {Client} client
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {string} accept
 * @returns {Promise<{ objects: Map<string, KubeObject>, resourceVersion: string }>}
 */
export async function list(client, path, signal, accept, unpack = unpacker()) {
  const objects = new Map();
  for (let next = ""; ;) {
    const body = await client.get(withQuery(path, { limit: LIST_CHUNK, continue: next }), signal, accept);
    for (const object of unpack(body, body.items ?? [])) store(objects, object);
    next = body.metadata.continue;
    if (!next) return { objects, resourceVersion: body.metadata.resourceVersion };
  }
}

/**
 * Computed objects, such as metrics, have no UID.
 * @param {KubeObject} object
 */
function keyOf(object) {
  return object.metadata.uid ?? qualifiedName(object);
}

/**
 * @param {Map<string, KubeObject>} objects
 * @param {KubeObject} object
 */
function store(objects, object) {
  delete object.metadata.managedFields;
  // It repeats the object, and so the values of a Secret.
  delete object.metadata.annotations?.[LAST_APPLIED];
  objects.set(keyOf(object), object);
  if (objects.size > OBJECTS_MAX)
    throw new ApiError(413, `more than ${OBJECTS_MAX} objects: choose a namespace`);
}
