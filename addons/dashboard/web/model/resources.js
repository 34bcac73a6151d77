// The API resources that the page reads, with their paths, links and selectors.

import { href, withQuery } from "./route.js";

/**
 * Resources with a `section` appear in the navigation, in this order. `key` is their keyboard shortcut.
 * @type {Record<Resource, { apiVersion: string, kind: string, title: string, section?: string, key?: string, clusterScoped?: true }>}
 */
export const RESOURCES = {
  nodes: {
    apiVersion: "v1",
    kind: "Node",
    title: "Nodes",
    section: "Cluster",
    key: "n",
    clusterScoped: true,
  },
  events: { apiVersion: "v1", kind: "Event", title: "Events", section: "Cluster", key: "e" },
  pods: { apiVersion: "v1", kind: "Pod", title: "Pods", section: "Workloads", key: "p" },
  deployments: {
    apiVersion: "apps/v1",
    kind: "Deployment",
    title: "Deployments",
    section: "Workloads",
    key: "d",
  },
  statefulsets: { apiVersion: "apps/v1", kind: "StatefulSet", title: "StatefulSets", section: "Workloads" },
  daemonsets: { apiVersion: "apps/v1", kind: "DaemonSet", title: "DaemonSets", section: "Workloads" },
  replicasets: { apiVersion: "apps/v1", kind: "ReplicaSet", title: "ReplicaSets", section: "Workloads" },
  jobs: { apiVersion: "batch/v1", kind: "Job", title: "Jobs", section: "Workloads" },
  cronjobs: { apiVersion: "batch/v1", kind: "CronJob", title: "CronJobs", section: "Workloads" },
  horizontalpodautoscalers: {
    apiVersion: "autoscaling/v2",
    kind: "HorizontalPodAutoscaler",
    title: "Autoscalers",
    section: "Workloads",
  },
  services: { apiVersion: "v1", kind: "Service", title: "Services", section: "Network", key: "s" },
  ingresses: { apiVersion: "networking.k8s.io/v1", kind: "Ingress", title: "Ingresses", section: "Network" },
  persistentvolumeclaims: {
    apiVersion: "v1",
    kind: "PersistentVolumeClaim",
    title: "Claims",
    section: "Storage",
    key: "c",
  },
  persistentvolumes: {
    apiVersion: "v1",
    kind: "PersistentVolume",
    title: "Volumes",
    section: "Storage",
    clusterScoped: true,
  },
  storageclasses: {
    apiVersion: "storage.k8s.io/v1",
    kind: "StorageClass",
    title: "Storage classes",
    section: "Storage",
    clusterScoped: true,
  },
  controllerrevisions: { apiVersion: "apps/v1", kind: "ControllerRevision", title: "ControllerRevisions" },
  endpointslices: { apiVersion: "discovery.k8s.io/v1", kind: "EndpointSlice", title: "EndpointSlices" },
  leases: { apiVersion: "coordination.k8s.io/v1", kind: "Lease", title: "Leases" },
  namespaces: { apiVersion: "v1", kind: "Namespace", title: "Namespaces", clusterScoped: true },
};

export const LISTED = /** @type {Listed[]} */ (
  Object.entries(RESOURCES).flatMap(([name, { section }]) => (section ? [name] : []))
);

/**
 * @param {Resource | Kind} target
 * @returns {Kind}
 */
export function kindOf(target) {
  return typeof target === "string" ? { ...RESOURCES[target], id: target, resource: target } : target;
}

/**
 * The kind's name among those with pages of their own, if it is one.
 * @param {Kind} kind
 */
export function listed({ id }) {
  return LISTED.find((resource) => resource === id);
}

/** @param {string} apiVersion */
export function groupOf(apiVersion) {
  return apiVersion.split("/").at(-2) ?? "";
}

/** @param {Kind} kind */
export function isSecret({ id }) {
  return id === "secrets";
}

/**
 * @param {Resource | Kind} target
 * @param {Scope} scope
 */
export function collectionPath(target, { namespace, ...selectors }, apiVersion = kindOf(target).apiVersion) {
  const { resource, clusterScoped } = kindOf(target);
  const root = apiVersion === "v1" ? "api" : "apis";
  const scope = namespace && !clusterScoped ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  return withQuery(`/${root}/${apiVersion}${scope}/${encodeURIComponent(resource)}`, selectors);
}

/**
 * @param {Resource | Kind} target
 * @param {KubeObject} object
 * @param {string} [subresource]
 */
export function objectPath(target, { metadata: { namespace, name } }, subresource) {
  return [collectionPath(target, { namespace }), encodeURIComponent(name), subresource ?? []]
    .flat()
    .join("/");
}

/**
 * The address of an object's page.
 * @param {Kind} kind
 * @param {Named} object
 */
export function pageOf({ id, clusterScoped }, { name, namespace = "" }) {
  return href(clusterScoped ? [id, name] : [id, namespace, name]);
}

/**
 * An object's name, linked to its page.
 * @param {string | undefined} kind
 * @param {{ name?: string, namespace?: string, apiVersion?: string }} object
 * @returns {Cell}
 */
export function reference(kind, { name = "", namespace = "", apiVersion }, text = name) {
  if (!name) return { text };
  const known = LISTED.find(
    (resource) =>
      RESOURCES[resource].kind === kind &&
      (!apiVersion || groupOf(apiVersion) === groupOf(RESOURCES[resource].apiVersion)),
  );
  if (!known) return { text, target: { apiVersion, kind, name, namespace } };
  return { text, href: pageOf(kindOf(known), { name, namespace }) };
}

/**
 * The scope that holds one object.
 * @param {{ name: string, namespace?: string }} object
 * @returns {Scope}
 */
export function named({ name, namespace }) {
  return { namespace, fieldSelector: `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}` };
}

/**
 * The scope of the objects that a workload selects.
 * @param {KubeObject & { spec: { selector?: LabelSelector } }} workload
 * @returns {Scope}
 */
export function selectedBy({ metadata, spec: { selector } }) {
  const expressions = (selector?.matchExpressions ?? []).map(({ key, operator, values }) => {
    if (operator === "Exists") return key;
    return operator === "DoesNotExist"
      ? `!${key}`
      : `${key} ${operator.toLowerCase()} (${values?.join(",")})`;
  });
  return {
    namespace: metadata.namespace,
    labelSelector: [...pairs(selector?.matchLabels), ...expressions].join(","),
  };
}

/** @param {Record<string, string> | undefined} labels */
export function pairs(labels) {
  return Object.entries(labels ?? {}).map(([key, value]) => `${key}=${value}`);
}

/**
 * @template {KubeObject} T
 * @param {KubeObject} owner
 * @param {T[]} objects
 */
export function ownedBy(owner, objects) {
  return objects.filter(({ metadata }) =>
    metadata.ownerReferences?.some(({ uid }) => uid === owner.metadata.uid),
  );
}
