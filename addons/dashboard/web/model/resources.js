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
  endpointslices: { apiVersion: "discovery.k8s.io/v1", kind: "EndpointSlice", title: "Endpoints" },
  leases: { apiVersion: "coordination.k8s.io/v1", kind: "Lease", title: "Leases" },
  namespaces: { apiVersion: "v1", kind: "Namespace", title: "Namespaces", clusterScoped: true },
};

export const LISTED = /** @type {Listed[]} */ (
  Object.entries(RESOURCES).flatMap(([name, { section }]) => (section ? [name] : []))
);

/**
 * @param {Resource} resource
 * @param {Scope} scope
 */
export function collectionPath(
  resource,
  { namespace, ...selectors },
  apiVersion = RESOURCES[resource].apiVersion,
) {
  const root = apiVersion === "v1" ? "api" : "apis";
  const scope =
    namespace && !RESOURCES[resource].clusterScoped ? `/namespaces/${encodeURIComponent(namespace)}` : "";
  return withQuery(`/${root}/${apiVersion}${scope}/${resource}`, selectors);
}

/**
 * @param {Resource} resource
 * @param {KubeObject} object
 * @param {string} [subresource]
 */
export function objectPath(resource, { metadata: { namespace, name } }, subresource) {
  return [collectionPath(resource, { namespace }), encodeURIComponent(name), subresource ?? []]
    .flat()
    .join("/");
}

/**
 * An object's name, linked to its page if its kind has one.
 * @param {string | undefined} kind
 * @param {{ name?: string, namespace?: string }} object
 * @returns {Cell}
 */
export function reference(kind, { name = "", namespace = "" }, text = name) {
  const resource = LISTED.find((resource) => RESOURCES[resource].kind === kind);
  if (!resource || !name) return { text };
  return {
    text,
    href: href(RESOURCES[resource].clusterScoped ? [resource, name] : [resource, namespace, name]),
  };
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
