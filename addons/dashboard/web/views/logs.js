// The Logs tab: one container of a pod, or the containers of a workload's pods merged by time.

import { LINES_MAX } from "../api/logs.js";
import { count } from "../model/format.js";
import { containerStatuses, defaultContainer } from "../model/health.js";
import { selectedBy } from "../model/resources.js";
import { hasWords, wordsOf } from "../model/search.js";
import { h } from "../ui/dom.js";
import { logLine } from "../ui/log-line.js";
import { badge, filterBox, loaded, placeholder, select, toggle } from "../ui/widgets.js";

const STREAMS_MAX = 20;
const WORKLOAD_LINES_MAX = 1000;
/** The golden angle keeps the colours of any number of pods apart. */
const HUE_STEP = 137.5;

/** @typedef {{ pod: Pod, container: ContainerStatus, label: string }} Source */

/**
 * @param {Context} context
 * @param {Pod} pod
 */
export function logsTab(context, pod) {
  const containers = allContainers(pod);
  const preferred = [context.route.query.container, defaultContainer(pod)];
  const [container] = preferred.flatMap((wanted) => containers.filter(({ name }) => name === wanted));
  if (!container) return h("div.card", {}, placeholder("No container has started"));
  const picker = containerPicker(
    context,
    containers.map(({ name }) => [name]),
    container.name,
  );
  return logCard(context, [{ pod, container, label: "" }], picker, LINES_MAX);
}

/**
 * @param {Context} context
 * @param {Workload | Objects["jobs"]} workload
 */
export function workloadLogsTab(context, workload) {
  const { container: chosen = "", previous } = context.route.query;
  return loaded(context.cluster.watch("pods", selectedBy(workload)), (pods) => {
    const newestFirst = pods.toSorted((a, b) =>
      b.metadata.creationTimestamp.localeCompare(a.metadata.creationTimestamp),
    );
    const started = newestFirst.flatMap((pod) =>
      allContainers(pod).flatMap((container) => (container.containerID ? { pod, container } : [])),
    );
    const names = [
      ...new Set([...started.map(({ container }) => container.name), chosen || []].flat()),
    ].sort();
    const sources = started
      .filter(
        ({ container }) =>
          (!chosen || container.name === chosen) && (!previous || container.restartCount > 0),
      )
      .map(({ pod, container }) => ({
        pod,
        container,
        label: pod.metadata.name + (names.length > 1 && !chosen ? `/${container.name}` : ""),
      }));
    const picker = [
      containerPicker(context, [["", "All"], ...names.map((name) => [name])], chosen),
      sources.length > STREAMS_MAX &&
        h("span.muted", {}, `The newest ${STREAMS_MAX} of ${count(sources.length)} containers`),
    ];
    return logCard(context, sources.slice(0, STREAMS_MAX), picker, WORKLOAD_LINES_MAX);
  });
}

/** @param {Pod} pod */
function allContainers(pod) {
  return [...containerStatuses(pod), ...(pod.status.ephemeralContainerStatuses ?? [])];
}

/**
 * @param {Context} context
 * @param {string[][]} options
 * @param {string} value
 */
function containerPicker({ setQuery }, options, value) {
  return select("Container", options, value, (container) => setQuery({ container }));
}

/**
 * @param {Context} context
 * @param {Source[]} sources
 * @param {Content} picker
 * @param {number} linesMax For each source.
 */
function logCard(context, sources, picker, linesMax) {
  const { cluster, route } = context;
  const { filter = "", previous, timestamps } = route.query;
  const streams = sources.map(({ pod, container, label }, index) => ({
    hue: 200 + HUE_STEP * index,
    label,
    ...cluster.log(pod, container, Boolean(previous), linesMax),
  }));
  const words = wordsOf(filter);
  const all = streams.flatMap(({ label, hue, value = [] }) => value.map((line) => ({ label, hue, line })));
  const matching = all.filter(({ line }) => hasWords(line.text, words));
  const merged = streams.length > 1 ? byTime(matching) : matching;
  const failed = streams.filter(({ error }) => error);
  /** @type {Health} */
  const state = failed.some(({ error }) => error?.transient)
    ? { text: "Reconnecting", tone: "bad" }
    : !previous && sources.some(({ container }) => container.state?.running)
      ? { text: "Following", tone: "good" }
      : { text: "Ended", tone: "neutral" };
  const text = () =>
    merged.map(({ label, line }) => `${line.time}${label && `${label} `}${line.text}\n`).join("");
  const toolbar = h(
    "div.toolbar",
    {},
    picker,
    toggle(context, "previous", "Previous run"),
    toggle(context, "timestamps", "Timestamps"),
    h("span.muted.push", {}, words.length > 0 && `${count(merged.length)} of ${count(all.length)} lines`),
    badge(state),
    filterBox(context, "Search lines"),
    h(
      "button",
      { disabled: merged.length === 0, onclick: () => download(`${route.path.at(-1)}.log`, text()) },
      "Download",
    ),
  );
  const isCut = merged.length > LINES_MAX || streams.some(({ value }) => value?.length === linesMax);
  const limit = isCut && "Earlier lines are not shown.";
  const ansi = all.some(({ line }) => line.coloured) ? cluster.library("ansi").value : undefined;
  const lines = () => {
    if (merged.length === 0)
      return placeholder(all.length > 0 ? "No line matches the filter" : "The log is empty", limit);
    const rows = merged
      .slice(-LINES_MAX)
      .map(({ label, hue, line }) =>
        logLine(line, { label, hue, words, ansi, timestamps: Boolean(timestamps) }),
      );
    return h("div.log", { role: "log", tabindex: 0 }, h("pre", {}, limit && h("div.muted", {}, limit), rows));
  };
  const working = streams.find(({ value, error }) => value && !error);
  return h(
    "div.card.fill",
    {},
    toolbar,
    working &&
      failed.slice(0, 1).map(({ label, error }) => h("p.callout.busy", {}, `${label}: ${error?.message}`)),
    streams.length > 0 ? loaded(working ?? streams[0], lines) : placeholder("No container has such a log"),
  );
}

/**
 * @template {{ line: { time: string } }} T
 * @param {T[]} entries
 */
function byTime(entries) {
  const timed = entries.map((entry) => ({ entry, time: Date.parse(entry.line.time.trim()) || 0 }));
  return timed.sort((a, b) => a.time - b.time).map(({ entry }) => entry);
}

/**
 * @param {string} name
 * @param {string} text
 */
function download(name, text) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type: "text/plain" }));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}
