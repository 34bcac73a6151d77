// The page of one object: its title, actions and tabs.

import { COLUMNS } from "../model/columns.js";
import { withoutManagedFields } from "../model/format.js";
import { named, RESOURCES } from "../model/resources.js";
import { href } from "../model/route.js";
import { h } from "../ui/dom.js";
import { sortableTable } from "../ui/table.js";
import { cell, loaded, placeholder, toggle } from "../ui/widgets.js";
import { actionButtons } from "./actions.js";
import { logsTab } from "./logs.js";
import { summaryTab } from "./summary.js";
import { timelineTab } from "./timeline.js";

/** @type {{ [R in Listed]?: Record<string, (context: Context, object: Objects[R]) => Content> }} */
const EXTRA_TABS = { pods: { Logs: logsTab }, deployments: { Timeline: timelineTab } };

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 * @param {{ namespace?: string, name: string }} target
 */
export function detailPage(context, resource, target) {
  const { kind, title } = RESOURCES[resource];
  const remote = context.cluster.watch(resource, named(target));
  const object = remote.value?.[0];
  /** @type {Columns<Objects[R]>} */
  const columns = COLUMNS[resource];
  const breadcrumbs = [
    cell(context, { text: title, href: href([resource]) }),
    target.namespace && [
      " / ",
      h("a", { href: href([resource], { namespace: target.namespace }) }, target.namespace),
    ],
  ];
  const controls = object && [
    "Status" in columns && cell(context, columns.Status(object)),
    h("div.actions.push", {}, actionButtons(context, resource, object)),
  ];
  return [
    h("div", {}, h("div.muted", {}, breadcrumbs), h("div.title", {}, h("h1", {}, target.name), controls)),
    loaded(remote, () =>
      object
        ? tabs(context, resource, object)
        : placeholder(`This ${kind} does not exist`, "It will appear here if it is created."),
    ),
  ];
}

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 * @param {Objects[R]} object
 */
function tabs(context, resource, object) {
  const { route, namespace } = context;
  /** @type {Record<string, (context: Context, object: Objects[R], resource: R) => Content>} */
  const views = { Summary: summaryTab, ...EXTRA_TABS[resource], Events: eventsTab, YAML: yamlTab };
  const active = Object.keys(views).find((title) => title.toLowerCase() === route.query.tab) ?? "Summary";
  const links = Object.keys(views).map((title) =>
    h(
      "a",
      {
        href: href(route.path, { namespace, tab: title.toLowerCase() }),
        "aria-current": title === active && "page",
      },
      title,
    ),
  );
  return [h("nav.tabs", { "aria-label": "Tabs" }, links), views[active](context, object, resource)];
}

/**
 * @param {Context} context
 * @param {KubeObject} object
 * @param {Listed} resource
 */
function eventsTab(context, object, resource) {
  const columns = { ...COLUMNS.events };
  delete columns.Object;
  const content = loaded(context.cluster.eventsOf(object, resource === "nodes"), (events) =>
    events.length > 0
      ? sortableTable(context, columns, events)
      : placeholder("No recent events", "By default, events expire after an hour."),
  );
  return h("div.card", {}, content);
}

/**
 * @param {Context} context
 * @param {KubeObject} object
 * @param {Listed} resource
 */
function yamlTab(context, object, resource) {
  const content = loaded(context.cluster.yaml(resource, object), (yaml) => {
    const text = context.route.query.managed ? yaml : withoutManagedFields(yaml);
    // Every second part is a key with its indentation.
    const parts = text
      .split(/^( *(?:- )?[\w./-]+:)(?= |$)/m)
      .map((part, index) => (index % 2 ? h("span.key", {}, part) : part));
    return h("pre.yaml", { tabindex: 0 }, parts);
  });
  return h("div.card", {}, h("div.toolbar", {}, toggle(context, "managed", "Show managed fields")), content);
}
