// The first page: totals, control plane health, usage and what needs attention.

import { COLUMNS } from "../model/columns.js";
import { diagnose } from "../model/diagnosis.js";
import { count } from "../model/format.js";
import { leaseHealth, nodeHealth, podHealth, storageHealth, workloadHealth } from "../model/health.js";
import { sort, WORST_FIRST } from "../model/listing.js";
import { reference, RESOURCES } from "../model/resources.js";
import { href } from "../model/route.js";
import { parseUsage, qualifiedName, sum } from "../model/usage.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { badge, card, loaded, placeholder } from "../ui/widgets.js";
import { columnsOf } from "./list.js";
import { usageCard } from "./usage.js";

const ROWS_MAX = 6;
const TONE_LABELS = { bad: "failing", busy: "waiting", good: "ready", neutral: "idle" };

/** @param {Context} context */
export function overviewPage(context) {
  const { cluster, namespace } = context;
  const nodes = cluster.watch("nodes");
  const allocatable = sum((nodes.value ?? []).map(({ status }) => parseUsage(status.allocatable)));
  const warnings = cluster.watch("events", { namespace, fieldSelector: "type=Warning" });
  const usage =
    namespace || nodes.error?.code === 403
      ? usageCard(context, "pods", { namespace })
      : usageCard(context, "nodes", {}, allocatable);
  const pods = cluster.watch("pods", { namespace });
  const attention = card(
    "Pods that need attention",
    loaded(pods, (pods) => troubledPods(context, pods, warnings.value ?? [])),
  );
  const nodeCard =
    !namespace && !nodes.error && nodes.value && card("Nodes", nodeExcerpt(context, nodes.value));
  return [
    h(
      "div.title",
      {},
      h("h1", {}, "Overview"),
      h("span.total", {}, namespace),
      h("span.muted.push", {}, cluster.version().value?.gitVersion),
    ),
    h(
      "div.tiles",
      {},
      tile(context, "nodes", nodeHealth),
      tile(context, "pods", podHealth),
      tile(context, "deployments", workloadHealth),
      tile(context, "statefulsets", workloadHealth),
      tile(context, "daemonsets", workloadHealth),
      tile(context, "persistentvolumeclaims", storageHealth),
    ),
    h("div.split", {}, controlPlane(context), usage),
    pods.value?.some(isTroubled) ? [attention, nodeCard] : [nodeCard, attention],
    card(
      "Recent warnings",
      loaded(warnings, (events) => recentWarnings(context, events)),
    ),
  ];
}

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 * @param {(object: Objects[R]) => Health} health
 */
function tile({ cluster, namespace }, resource, health) {
  const { value, error } = cluster.watch(resource, { namespace });
  const tones = error && !error.transient ? undefined : value?.map((object) => health(object).tone);
  const parts = WORST_FIRST.map((tone) => {
    const total = tones?.filter((other) => other === tone).length ?? 0;
    return total > 0 && h(`span.${tone}`, {}, `${count(total)} ${TONE_LABELS[tone]}`);
  });
  const failure = error && (error.code === 403 ? "No access" : "Unavailable");
  return h(
    "a.card.tile",
    { href: href([resource], { namespace, sort: "Status" }) },
    RESOURCES[resource].title,
    h("strong", {}, tones ? count(tones.length) : "–"),
    h("small", {}, tones ? parts : (failure ?? "Loading…")),
  );
}

/** @param {Context} context */
function controlPlane(context) {
  const { cluster, now } = context;
  const checks = cluster.checks();
  const leases = cluster.watch("leases", { namespace: "kube-system" });
  /** @type {(name: string, remote: Remote<unknown>, health: Health, detail?: string) => Content} */
  const row = (name, { value, error }, health, detail) => {
    const known = Boolean(value) && !error;
    const status = badge(
      known ? health : { text: error?.code === 403 ? "No access" : "Unknown", tone: "neutral" },
    );
    return h("li", {}, h("span", {}, name), h("small.muted", { title: detail }, known && detail), status);
  };
  /** @type {(name: string, prefix: string) => Content} */
  const checked = (name, prefix) => {
    const own = checks.value?.filter((check) => check.name.startsWith(prefix)) ?? [];
    const failed = own.flatMap((check) => (check.passed ? [] : check.name)).join(", ");
    if (own.length === 0) return row(name, checks, { text: "Unknown", tone: "neutral" });
    return row(
      name,
      checks,
      failed ? { text: "Failing", tone: "bad" } : { text: "Healthy", tone: "good" },
      failed,
    );
  };
  /** @type {(name: string, leaseName: string) => Content} */
  const elected = (name, leaseName) => {
    const lease = leases.value?.find(({ metadata }) => metadata.name === leaseName);
    return row(name, leases, leaseHealth(lease, now), lease?.spec.holderIdentity?.split("_")[0]);
  };
  const rows = [
    checked("API server", ""),
    checked("Store", "etcd"),
    elected("Scheduler", "kube-scheduler"),
    elected("Controller manager", "kube-controller-manager"),
  ];
  return card("Control plane", h("ul.components", {}, rows));
}

/**
 * @param {Context} context
 * @param {Objects["nodes"][]} nodes
 */
function nodeExcerpt(context, nodes) {
  const columns = columnsOf(context, "nodes", {});
  delete columns.Version;
  return excerpt(context, columns, sort(nodes, nodeHealth), href(["nodes"], { sort: "Status" }));
}

/** @param {Pod} pod */
function isTroubled(pod) {
  return ["bad", "busy"].includes(podHealth(pod).tone);
}

/**
 * @param {Context} context
 * @param {Pod[]} pods
 * @param {KubeEvent[]} warnings
 */
function troubledPods(context, pods, warnings) {
  const troubled = pods.filter(isTroubled);
  if (troubled.length === 0)
    return placeholder(pods.length > 0 ? "Every pod is ready or has completed" : "There are no pods");
  /** @type {Columns<Pod>} */
  const columns = {
    Name: (pod) => reference("Pod", pod.metadata, qualifiedName(pod)),
    Status: podHealth,
    Cause: (pod) => diagnose(pod, warnings)[0]?.summary,
  };
  return excerpt(
    context,
    columns,
    sort(troubled, podHealth),
    href(["pods"], { namespace: context.namespace, sort: "Status" }),
  );
}

/**
 * @param {Context} context
 * @param {KubeEvent[]} events
 */
function recentWarnings(context, events) {
  if (events.length === 0) return placeholder("No recent warnings");
  const columns = { ...COLUMNS.events };
  delete columns.Type;
  delete columns.Count;
  return excerpt(
    context,
    columns,
    sort(events, columns["Last seen"]),
    href(["events"], { namespace: context.namespace, filter: "warning" }),
  );
}

/**
 * The first rows of a table, and a link to the rest.
 * @template {KubeObject} T
 * @param {Context} context
 * @param {Columns<T>} columns
 * @param {T[]} rows
 * @param {string} href
 */
function excerpt(context, columns, rows, href) {
  const more = rows.length - ROWS_MAX;
  return [
    table(context, columns, rows.slice(0, ROWS_MAX)),
    more > 0 && h("div.pager", {}, h("a", { href }, `${count(more)} more`)),
  ];
}
