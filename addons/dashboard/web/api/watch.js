// Mirrors a collection: lists it, then watches from the last resource version seen.

import { withQuery } from "../model/route.js";
import { ApiError } from "./client.js";
import { readLines, repeat } from "./streams.js";

/** @import { Client } from "./client.js" */

const LIST_CHUNK = 500;
export const OBJECTS_MAX = 50_000;
const EVENT_LENGTH_MAX = 8 * 1024 * 1024;
const WATCH_TIMEOUT_S = 300;
const RENEW_PAUSE_MS = 250;

/**
 * Publishes the objects at `path` by UID. The last state stays published during an outage and a new list.
 * @param {Client} client
 * @param {string} path
 * @param {Feed<Map<string, KubeObject>>} feed
 */
export function mirror(client, path, feed) {
  /** @type {Map<string, KubeObject>} */
  let objects = new Map();
  let resourceVersion = "";

  async function watch() {
    const query = {
      watch: true,
      allowWatchBookmarks: true,
      timeoutSeconds: WATCH_TIMEOUT_S,
      resourceVersion,
    };
    const response = await client.fetch(withQuery(path, query), {
      signal: feed.signal,
      timeoutMs: (WATCH_TIMEOUT_S + 30) * 1000,
    });
    feed.publish(objects);
    for await (const lines of readLines(response, EVENT_LENGTH_MAX)) {
      for (const line of lines) {
        const { type, object } = JSON.parse(line);
        if (type === "ERROR") throw new ApiError(object.code, object.message);
        if (type === "DELETED") objects.delete(object.metadata.uid);
        else if (type !== "BOOKMARK") store(objects, object);
        resourceVersion = object.metadata.resourceVersion;
        feed.publish(objects);
      }
    }
  }

  return repeat(feed, RENEW_PAUSE_MS, async () => {
    if (!resourceVersion) {
      ({ objects, resourceVersion } = await list(client, path, feed.signal));
      feed.publish(objects);
    }
    try {
      await watch();
    } catch (cause) {
      // 410: the version was compacted. 504: it is ahead of the server, as after a restore.
      const { code, transient } = ApiError.from(cause);
      if (code === 410 || code === 504 || !transient) resourceVersion = "";
      if (code !== 410) throw cause;
    }
  });
}

/**
 * @param {Client} client
 * @param {string} path
 * @param {AbortSignal} signal
 * @returns {Promise<{ objects: Map<string, KubeObject>, resourceVersion: string }>}
 */
async function list(client, path, signal) {
  const objects = new Map();
  for (let next = ""; ;) {
    const { items, metadata } = await client.get(
      withQuery(path, { limit: LIST_CHUNK, continue: next }),
      signal,
    );
    for (const object of items ?? []) store(objects, object);
    next = metadata.continue;
    if (!next) return { objects, resourceVersion: metadata.resourceVersion };
  }
}

/**
 * @param {Map<string, KubeObject>} objects
 * @param {KubeObject} object
 */
function store(objects, object) {
  delete object.metadata.managedFields;
  objects.set(object.metadata.uid, object);
  if (objects.size > OBJECTS_MAX)
    throw new ApiError(413, `more than ${OBJECTS_MAX} objects: choose a namespace`);
}
