// CPU and memory usage, as graphs and as table columns.

import { amount, duration } from "../model/format.js";
import { continued, parseUsage, qualifiedName, segments } from "../model/usage.js";
import { h } from "../ui/dom.js";
import { card, loaded, placeholder } from "../ui/widgets.js";

const TITLES = { cpu: "CPU", memory: "Memory" };
const SPAN_MIN_MS = 60_000;
const SCALE_MIN = { cpu: 0.01, memory: 1024 * 1024 };

/**
 * @param {Context} context
 * @param {"nodes" | "pods"} resource
 * @param {Scope} scope
 * @param {Usage} [allocatable]
 */
export function usageCard({ cluster }, resource, scope, allocatable) {
  const remote = cluster.usage(resource, scope);
  const history = cluster.usageHistory(resource, scope).value;
  if (remote.error?.code === 404)
    return card(
      "Usage",
      placeholder("No metrics", [
        "To see CPU and memory, run ",
        h("code", {}, "kubeadm addon enable metrics"),
      ]),
    );
  if (remote.error?.transient)
    return card("Usage", placeholder("Metrics are unavailable", remote.error.message));
  const graphs = loaded(remote, ({ samples: own }) => {
    // A partial total would show a step that never happened.
    const samples = continued(history?.complete ? history.samples : [], own);
    return own.length === 0
      ? placeholder("No measurements yet", `Only running ${resource} are measured.`)
      : h(
          "div.columns.padded",
          {},
          graph("cpu", samples, allocatable),
          graph("memory", samples, allocatable),
        );
  });
  const note = "The metrics add-on's history has no room for all of these, so the graphs start now.";
  return card("Usage", graphs, history?.complete === false && h("p.padded.muted", {}, note));
}

/**
 * @param {keyof Usage} metric
 * @param {Sample[]} samples
 * @param {Usage} [allocatable]
 */
function graph(metric, samples, allocatable) {
  const last = samples[samples.length - 1];
  const span = Math.max(SPAN_MIN_MS, last.time - samples[0].time);
  const peak = Math.max(...samples.map((sample) => sample[metric]));
  const capacity = allocatable?.[metric];
  const top = capacity ? Math.max(capacity, peak) : Math.max(SCALE_MIN[metric], peak * 1.25);
  /** @param {Sample} sample */
  const x = (sample) => 100 - (100 * (last.time - sample.time)) / span;
  /** @param {Sample} sample */
  const point = (sample) => `${x(sample)},${100 - (100 * sample[metric]) / top}`;
  const lines = segments(samples).map((run) => {
    const line = `M${run.map(point).join("L")}`;
    return [h("path.area", { d: `${line}V100H${x(run[0])}Z` }), h("path.line", { d: `${line}h0` })];
  });
  const points = samples.map((sample) =>
    h(
      "path.point",
      { d: `M${point(sample)}h0` },
      h("title", {}, `${amount(metric, sample[metric])}, ${duration(last.time - sample.time)} ago`),
    ),
  );
  const note = capacity
    ? `${Math.round((100 * last[metric]) / capacity)}% of allocatable`
    : `peak ${amount(metric, peak)}`;
  return h(
    `figure.graph.${metric}`,
    { "aria-label": TITLES[metric] },
    h(
      "figcaption",
      {},
      TITLES[metric],
      h("strong", {}, amount(metric, last[metric])),
      h("span.muted", {}, note),
    ),
    h("div.axis.vertical", {}, h("span", {}, amount(metric, top)), h("span", {}, "0")),
    h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true },
      h("path.grid", { d: "M0,0H100M0,50H100M0,100H100" }),
      lines,
      points,
    ),
    h("div.axis", {}, h("span", {}, `${duration(span)} ago`), h("span", {}, "now")),
  );
}

/**
 * Columns for the resources that are measured, while metrics are available.
 * @param {Context} context
 * @param {Resource} resource
 * @param {Scope} scope
 * @returns {Columns<KubeObject>}
 */
export function usageColumns({ cluster }, resource, { namespace, labelSelector }) {
  if (resource !== "nodes" && resource !== "pods") return {};
  const { value, error } = cluster.usage(resource, { namespace, labelSelector });
  if (!value || error) return {};
  /** @type {(metric: keyof Usage) => Columns<KubeObject>[string]} */
  const column = (metric) => (object) => {
    const used = value.current.get(qualifiedName(object))?.[metric];
    if (used === undefined) return undefined;
    const capacity =
      resource === "nodes" && parseUsage(/** @type {Objects["nodes"]} */ (object).status.allocatable)[metric];
    return { text: amount(metric, used), order: used, share: capacity ? used / capacity : undefined };
  };
  return { CPU: column("cpu"), Memory: column("memory") };
}
