// The kinds that the API server's discovery lists, and the tables that it prints for them.

import { age } from "./columns.js";
import { toText } from "./json.js";
import { groupOf, RESOURCES } from "./resources.js";

/** @type {Record<string, Tone>} */
const TONES = {
  True: "good",
  Active: "good",
  Ready: "good",
  Running: "good",
  Healthy: "good",
  Pending: "busy",
  Terminating: "busy",
  False: "bad",
  Failed: "bad",
  Error: "bad",
};

/**
 * Each resource in the most preferred version that serves it.
 * @param {Json[]} groups The items of aggregated discovery.
 * @returns {Kind[]}
 */
export function parseDiscovery(groups) {
  /** @type {Map<string, Kind>} */
  const kinds = new Map();
  for (const { metadata, versions = [] } of groups) {
    const group = metadata?.name ?? "";
    for (const { version, resources = [] } of versions) {
      for (const { resource, responseKind, scope, verbs, shortNames, subresources } of resources) {
        const known = Object.hasOwn(RESOURCES, resource) && RESOURCES[/** @type {Resource} */ (resource)];
        const isKnown = known && groupOf(known.apiVersion) === group;
        const id = isKnown || !group ? resource : `${resource}.${group}`;
        if (kinds.has(id) || !responseKind?.kind) continue;
        kinds.set(id, {
          id,
          resource,
          apiVersion: group ? `${group}/${version}` : version,
          kind: responseKind.kind,
          title: isKnown ? known.title : plural(responseKind.kind, resource),
          clusterScoped: scope === "Cluster",
          verbs: verbs ?? [],
          shortNames: shortNames ?? [],
          subresources: (subresources ?? []).map((/** @type {Json} */ { subresource }) => subresource),
        });
      }
    }
  }
  return [...kinds.values()];
}

/**
 * The resource's name with the kind's capitals: `NetworkPolicies`.
 * @param {string} kind
 * @param {string} resource
 */
function plural(kind, resource) {
  const stem = kind.slice(0, -1);
  return resource.startsWith(stem.toLowerCase()) ? stem + resource.slice(stem.length) : kind;
}

/**
 * Finds a kind by any name that kubectl accepts for it.
 * @param {Kind[]} kinds
 * @param {string} name
 */
export function findKind(kinds, name) {
  return kinds.find(({ id }) => id === name) ?? kinds.find((kind) => namesOf(kind).includes(name));
}

/** @param {Kind} kind */
export function namesOf({ id, resource, kind, shortNames = [] }) {
  return [id, resource, kind.toLowerCase(), ...shortNames];
}

/**
 * The kind that an object or a reference names.
 * @param {Kind[]} kinds
 * @param {{ apiVersion?: string, kind?: string }} object
 */
export function kindFor(kinds, { apiVersion = "v1", kind }) {
  return kinds.find((other) => other.kind === kind && groupOf(other.apiVersion) === groupOf(apiVersion));
}

/**
 * Whether the kind comes from outside Kubernetes, judging by its group.
 * @param {Kind} kind
 */
export function isCustom({ apiVersion }) {
  return /^(gateway\.networking|snapshot\.storage)\.k8s\.io\/|\..*(?<!\.k8s\.io)\//.test(apiVersion);
}

/**
 * The server's columns other than the name and the age, which the page has itself.
 * @param {Row | undefined} sample
 * @param {boolean} wide
 * @returns {Columns<Row>}
 */
export function printedColumns(sample, wide) {
  const shown = (sample?.printed?.columns ?? []).filter(
    ({ name, priority }) => (wide || !priority) && !["Name", "Age", "Created At"].includes(name),
  );
  return Object.fromEntries(shown.map(({ name }) => [name, (row) => printedCell(row, name)]));
}

/**
 * @param {Row} row
 * @param {string} name
 * @returns {Cell | undefined}
 */
function printedCell({ printed }, name) {
  const value = printed?.cells[printed.columns.findIndex((column) => column.name === name)];
  const text = value === "<none>" ? "" : toText(value);
  if (typeof value === "number") return { text, order: value };
  if (/^\d{4}-\d\d-\d\dT[\d:]{8}Z$/.test(text) && /^(Last|Created)/.test(name)) return age(text);
  const isState = /^(Status|Phase|State|Ready|Available)$/i.test(name) && Object.hasOwn(TONES, text);
  return { text, tone: isState ? TONES[text] : undefined };
}
