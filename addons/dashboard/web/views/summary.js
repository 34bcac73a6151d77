// The first tab of an object: its facts, its usage and the objects related to it.

import { age, COLUMNS } from "../model/columns.js";
import { toCell } from "../model/listing.js";
import { named, ownedBy, pairs, reference, RESOURCES, selectedBy } from "../model/resources.js";
import { href } from "../model/route.js";
import { parseUsage } from "../model/usage.js";
import { h } from "../ui/dom.js";
import { sortableTable, table } from "../ui/table.js";
import { card, cell, loaded, placeholder } from "../ui/widgets.js";
import { columnsOf } from "./list.js";
import { endpointsCard, rulesCard } from "./network.js";
import { containersCard, diagnosisPanel } from "./pod.js";
import { usageCard } from "./usage.js";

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

/** @type {Columns<Condition>} */
const CONDITION_COLUMNS = {
  Type: ({ type }) => type,
  Status: ({ status }) => status,
  Since: ({ lastTransitionTime }) => age(lastTransitionTime),
  Reason: ({ reason }) => reason,
  Message: ({ message }) => message,
};

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {Objects[R]} object
 * @param {R} resource
 * @returns {Content}
 */
export function summaryTab(context, object, resource) {
  const facts = factsCard(context, object, resource);
  const conditions =
    /** @type {{ status?: { conditions?: Condition[] } }} */ (object).status?.conditions ?? [];
  return [
    LAYOUTS[resource]?.(context, object, facts) ?? facts,
    conditions.length > 0 && card("Conditions", table(context, CONDITION_COLUMNS, conditions)),
  ];
}

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {Objects[R]} object
 * @param {R} resource
 */
function factsCard(context, object, resource) {
  const { namespace, labels, ownerReferences, creationTimestamp } = object.metadata;
  const owner = ownerReferences?.find(({ controller }) => controller);
  /** @type {Columns<Objects[R]>} */
  const columns = {
    ...COLUMNS[resource],
    ...EXTRA_FACTS[resource],
    "Controlled by": () =>
      owner && reference(owner.kind, { namespace, name: owner.name }, `${owner.kind}/${owner.name}`),
    Age: () => age(creationTimestamp),
  };
  delete columns.Status;
  const facts = Object.entries(columns).map(([title, column]) => {
    const value = toCell(column(object));
    return (
      Boolean(value.text || value.time) &&
      h("div", { key: title }, h("dt", {}, title), h("dd", {}, cell(context, value)))
    );
  });
  const chips = pairs(labels).map((text) =>
    cell(context, { text, href: href([resource], { filter: text }) }),
  );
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
