// A pod's containers, and the explanation of why it is not running.

import { diagnose } from "../model/diagnosis.js";
import { containerHealth, containerStatuses, podHealth } from "../model/health.js";
import { pairs } from "../model/resources.js";
import { href } from "../model/route.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { card, cell } from "../ui/widgets.js";

/**
 * @param {Context} context
 * @param {Pod} pod
 */
export function diagnosisPanel(context, pod) {
  const findings = diagnose(pod, context.cluster.eventsOf(pod).value ?? []).map(
    ({ summary, evidence, advice, container }) => [
      h("strong", {}, summary),
      evidence && h("pre", {}, evidence),
      advice && h("p", {}, advice),
      container && h("p", {}, cell(context, logLink(context, container, `Read the log of ${container}`))),
    ],
  );
  return (
    findings.length > 0 &&
    h(`section.callout.${podHealth(pod).tone}`, { "aria-label": "Diagnosis" }, findings)
  );
}

/**
 * @param {Context} context
 * @param {Pod} pod
 */
export function containersCard(context, pod) {
  const { initContainers = [], containers } = pod.spec;
  const statuses = new Map(containerStatuses(pod).map((status) => [status.name, status]));
  /** @type {Columns<(typeof containers)[number]>} */
  const columns = {
    Name: (container) =>
      logLink(
        context,
        container.name,
        container.name + (initContainers.includes(container) ? " (init)" : ""),
      ),
    Status: ({ name }) => containerHealth(statuses.get(name)),
    Restarts: ({ name }) => statuses.get(name)?.restartCount,
    Image: ({ image }) => image,
    Requests: ({ resources }) => pairs(resources?.requests).join(", "),
    Limits: ({ resources }) => pairs(resources?.limits).join(", "),
  };
  return card("Containers", table(context, columns, [...initContainers, ...containers]));
}

/**
 * @param {Context} context
 * @param {string} container
 * @param {string} text
 */
function logLink({ route }, container, text) {
  return { text, href: href(route.path, { tab: "logs", container }) };
}
