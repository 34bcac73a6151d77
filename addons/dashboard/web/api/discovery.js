// Asks the API server which kinds it serves, and for the names of their objects.

import { parseDiscovery } from "../model/kinds.js";
import { collectionPath } from "../model/resources.js";
import { withQuery } from "../model/route.js";

/** @import { Client } from "./client.js" */

const AGGREGATED = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const METADATA = "application/json;g=meta.k8s.io;v=v1;as=PartialObjectMetadataList,application/json";
const LIST_CHUNK = 500;
export const NAMES_MAX = 5000;

/**
 * @param {Client} client
 * @param {AbortSignal} [signal]
 */
export async function fetchKinds(client, signal) {
  const documents = await Promise.all(["/api", "/apis"].map((path) => client.get(path, signal, AGGREGATED)));
  return parseDiscovery(documents.flatMap(({ items }) => items ?? []));
}

/**
 * The names and labels of a kind's first objects.
 * @param {Client} client
 * @param {Kind} kind
 * @param {string} namespace
 * @param {AbortSignal} signal
 */
export async function fetchNames(client, kind, namespace, signal) {
  /** @type {Named[]} */
  const objects = [];
  let next = "";
  do {
    const path = withQuery(collectionPath(kind, { namespace }), { limit: LIST_CHUNK, continue: next });
    const { items, metadata } = await client.get(path, signal, METADATA);
    for (const { metadata: own } of items ?? [])
      objects.push({ name: own.name, namespace: own.namespace, labels: own.labels });
    next = metadata?.continue;
  } while (next && objects.length < NAMES_MAX);
  return { objects, complete: !next };
}
