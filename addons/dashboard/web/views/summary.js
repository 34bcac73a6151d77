// The first tab of an object: its facts, its usage and the objects related to it.

import { age, COLUMNS } from "../model/columns.js";
import { isMap, leaves, toText, without } from "../model/json.js";
import { printedColumns } from "../model/kinds.js";
import { toCell } from "../model/listing.js";
import { listed, named, ownedBy, pairs, reference, RESOURCES, selectedBy } from "../model/resources.js";
import { href } from "../model/route.js";
import { parseUsage } from "../model/usage.js";
import { h } from "../ui/dom.js";
import { sortableTable, table } from "../ui/table.js";
import { card, cell, loaded, placeholder } from "../ui/widgets.js";
import { configMapCard, secretCard } from "./data.js";
import { columnsOf } from "./list.js";
import { endpointsCard, rulesCard } from "./network.js";
import { containersCard, diagnosisPanel } from "./pod.js";
import { usageCard } from "./usage.js";

const FIELDS_MAX = 100;

/** @type {{ [R in Listed]?: (context: Context, object: Objects[R], facts: Content) => Content }} */
const LAYOUTS = {
  pods: (context, pod, facts) => [
    diagnosisPanel(context, pod),
    facts,
    containersCard(context, pod),
    pod.status.phase === "Running" && usageCard(context, "pods", named(pod.metadata)),
  ],
  nodes: (context, { metadata, status }, facts) => [
    facts,
    usageCard(context, "nodes", named(metadata), parseUsage(status.allocatable)),
    relatedCard(context, "pods", { fieldSelector: `spec.nodeName=${metadata.name}` }),
  ],
  deployments: workloadLayout,
  statefulsets: workloadLayout,
  daemonsets: workloadLayout,
  replicasets: workloadLayout,
  jobs: workloadLayout,
  cronjobs: (context, cronJob, facts) => [
    facts,
    relatedCard(context, "jobs", { namespace: cronJob.metadata.namespace }, (jobs) => ownedBy(cronJob, jobs)),
  ],
  services: (context, service, facts) => [
    facts,
    service.spec.type !== "ExternalName" && endpointsCard(context, service),
  ],
  ingresses: (context, ingress, facts) => [facts, rulesCard(context, ingress)],
  persistentvolumeclaims: (context, { metadata: { namespace, name } }, facts) => [
    facts,
    relatedCard(context, "pods", { namespace }, (pods) =>
      pods.filter(({ spec }) =>
        spec.volumes?.some((volume) => volume.persistentVolumeClaim?.claimName === name),
      ),
    ),
  ],
};

/** @type {{ [R in Listed]?: Columns<Objects[R]> }} */
const EXTRA_FACTS = {
  pods: {
    "Service account": ({ spec }) => spec.serviceAccountName,
    "QoS class": ({ status }) => status.qosClass,
  },
  nodes: {
    System: ({ status }) => status.nodeInfo?.osImage,
    Runtime: ({ status }) => status.nodeInfo?.containerRuntimeVersion,
    Taints: ({ spec }) => spec.taints?.map(({ key, effect }) => `${key}:${effect}`).join(", "),
  },
  deployments: {
    "Up to date": ({ status }) => status.updatedReplicas ?? 0,
    Strategy: ({ spec }) => spec.strategy?.type,
  },
  services: { Selector: ({ spec }) => pairs(spec.selector).join(", ") },
};

/** @type {Record<string, (context: Context, object: KubeObject & Json, kind: Kind) => Content>} By the kind's ID. */
const GENERIC_CARDS = {
  configmaps: (_, configMap) => configMapCard(configMap),
  secrets: secretCard,
  namespaces: (context, { metadata }) => relatedCard(context, "pods", { namespace: metadata.name }),
  "customresourcedefinitions.apiextensions.k8s.io": (context, { metadata, spec }) =>
    h(
      "p",
      {},
      cell(context, { text: `Show the objects of kind ${spec.names.kind}`, href: href([metadata.name]) }),
    ),
};
/** Shown elsewhere on the page. `printed` is the page's own field. */
const COMMON_FIELDS = ["apiVersion", "kind", "metadata", "printed"];

/** @type {Columns<Json>} A custom resource may have anything in these fields. */
const CONDITION_COLUMNS = {
  Type: ({ type }) => toText(type),
  Status: ({ status }) => toText(status),
  Since: ({ lastTransitionTime }) => age(Date.parse(toText(lastTransitionTime))),
  Reason: ({ reason }) => toText(reason),
  Message: ({ message }) => toText(message),
};

/**
 * @param {Context} context
 * @param {KubeObject & Json} object
 * @param {Kind} kind
 * @returns {Content}
 */
export function summaryTab(context, object, kind) {
  const resource = listed(kind);
  const conditions = Array.isArray(object.status?.conditions) ? object.status.conditions.filter(isMap) : [];
  const annotations = Object.entries(object.metadata.annotations ?? {}).map(([key, value]) =>
    h("div", { key }, h("dt", {}, key), h("dd", {}, value)),
  );
  return [
    resource
      ? ownLayout(context, /** @type {Objects[Listed]} */ (object), resource)
      : genericLayout(context, object, kind),
    conditions.length > 0 && card("Conditions", table(context, CONDITION_COLUMNS, conditions)),
    annotations.length > 0 && card("Annotations", h("dl.facts", {}, annotations)),
  ];
}

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {Objects[R]} object
 * @param {R} resource
 */
function ownLayout(context, object, resource) {
  /** @type {Columns<Objects[R]>} */
  const columns = { ...COLUMNS[resource], ...EXTRA_FACTS[resource] };
  delete columns.Status;
  const facts = factsCard(context, object, resource, columns);
  return LAYOUTS[resource]?.(context, object, facts) ?? facts;
}

/**
 * @param {Context} context
 * @param {Row & Json} object
 * @param {Kind} kind
 */
function genericLayout(context, object, kind) {
  const facts = factsCard(context, object, kind.id, printedColumns(object, true));
  if (Object.hasOwn(GENERIC_CARDS, kind.id)) return [facts, GENERIC_CARDS[kind.id](context, object, kind)];
  const fields = without(object, COMMON_FIELDS);
  if (Array.isArray(fields.status?.conditions)) fields.status = without(fields.status, ["conditions"]);
  const rows = leaves(fields);
  /** @type {Columns<(typeof rows)[number]>} */
  const columns = { Field: ({ path }) => path, Value: ({ text }) => text };
  const more = rows.length > FIELDS_MAX && h("div.pager", {}, "The YAML tab has the other fields.");
  return [facts, rows.length > 0 && card("Fields", table(context, columns, rows.slice(0, FIELDS_MAX)), more)];
}

/**
 * @template {KubeObject} T
 * @param {Context} context
 * @param {T} object
 * @param {string} id The ID of its kind.
 * @param {Columns<T>} own
 */
function factsCard(context, object, id, own) {
  const { namespace, labels, ownerReferences, creationTimestamp } = object.metadata;
  const owner = ownerReferences?.find(({ controller }) => controller);
  /** @type {Columns<T>} */
  const columns = {
    ...own,
    "Controlled by": () =>
      owner && reference(owner.kind, { ...owner, namespace }, `${owner.kind}/${owner.name}`),
    Age: () => age(creationTimestamp),
  };
  const facts = Object.entries(columns).map(([title, column]) => {
    const value = toCell(column(object));
    return (
      Boolean(value.text || value.time) &&
      h("div", { key: title }, h("dt", {}, title), h("dd", {}, cell(context, value)))
    );
  });
  const chips = pairs(labels).map((text) => cell(context, { text, href: href([id], { filter: text }) }));
  return h(
    "section.card",
    { "aria-label": "Details" },
    h("dl.facts", {}, facts),
    chips.length > 0 && h("div.labels", {}, chips),
  );
}

/**
 * @param {Context} context
 * @param {Workload | Objects["jobs"]} workload
 * @param {Content} facts
 */
function workloadLayout(context, workload, facts) {
  return [
    facts,
    usageCard(context, "pods", selectedBy(workload)),
    relatedCard(context, "pods", selectedBy(workload)),
  ];
}

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 * @param {Scope} scope
 * @param {(objects: Objects[R][]) => Objects[R][]} narrow
 */
function relatedCard(context, resource, scope, narrow = (objects) => objects) {
  const content = loaded(context.cluster.watch(resource, scope), (objects) => {
    const related = narrow(objects);
    return related.length > 0
      ? sortableTable(context, columnsOf(context, resource, scope), related)
      : placeholder(`No ${resource}`);
  });
  return card(RESOURCES[resource].title, content);
}
