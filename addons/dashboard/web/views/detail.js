// The page of one object: its title, actions and tabs.

import { COLUMNS } from "../model/columns.js";
import { withoutManagedFields } from "../model/format.js";
import { isSecret, listed, named } from "../model/resources.js";
import { href } from "../model/route.js";
import { h } from "../ui/dom.js";
import { sortableTable } from "../ui/table.js";
import { cell, copyButton, forbidden, loaded, placeholder, toggle } from "../ui/widgets.js";
import { actionButtons } from "./actions.js";
import { concealed } from "./data.js";
import { historyTab } from "./history.js";
import { logsTab, workloadLogsTab } from "./logs.js";
import { summaryTab } from "./summary.js";
import { keepTerminal, mayExec, terminalTab } from "./terminal.js";
import { timelineTab } from "./timeline.js";

/**
 * @template T
 * @typedef {Record<string, (context: Context, object: T, kind: Kind) => Content>} Tabs
 */

/** @type {{ [R in Listed]?: Tabs<Objects[R]> }} */
const EXTRA_TABS = {
  pods: { Logs: logsTab, Terminal: terminalTab },
  deployments: { Logs: workloadLogsTab, History: historyTab, Timeline: timelineTab },
  statefulsets: { Logs: workloadLogsTab, History: historyTab },
  daemonsets: { Logs: workloadLogsTab, History: historyTab },
  replicasets: { Logs: workloadLogsTab },
  jobs: { Logs: workloadLogsTab },
};

/** @type {Record<string, (context: Context, object: KubeObject, kind: Kind) => boolean | undefined>} */
const PERMISSIONS = {
  Logs: ({ cluster }, { metadata }, { id }) =>
    cluster.may("get", "pods", id === "pods" ? metadata : { namespace: metadata.namespace }, "log"),
  Terminal: mayExec,
  Events: ({ cluster }, { metadata: { namespace } }) => cluster.may("list", "events", { namespace }),
  YAML: ({ cluster }, { metadata }, kind) => cluster.may("get", kind, metadata),
};

/** @type {Record<string, string>} */
const SHORTCUTS = { Logs: "l", Terminal: "s", YAML: "y" };

/**
 * @param {Context} context
 * @param {Kind} kind
 * @param {Named} target
 */
export function detailPage(context, kind, target) {
  const { cluster } = context;
  const resource = listed(kind);
  /** @type {Remote<KubeObject[]>} */
  const remote = resource
    ? cluster.watch(resource, named(target))
    : cluster.table(kind, named(target), !isSecret(kind));
  // Some aggregated APIs ignore field selectors.
  const object = remote.value?.find(({ metadata }) => metadata.name === target.name);
  const columns = /** @type {Columns<KubeObject>} */ (resource ? COLUMNS[resource] : {});
  const breadcrumbs = [
    cell(context, { text: kind.title, href: href([kind.id]) }),
    target.namespace && [
      " / ",
      h("a", { href: href([kind.id], { namespace: target.namespace }) }, target.namespace),
    ],
  ];
  const controls = object && [
    "Status" in columns && cell(context, columns.Status(object)),
    h("div.actions.push", {}, actionButtons(context, kind, object)),
  ];
  return [
    h("div", {}, h("div.muted", {}, breadcrumbs), h("div.title", {}, h("h1", {}, target.name), controls)),
    object && deletionNotice(object),
    loaded(remote, () =>
      object
        ? tabs(context, kind, object)
        : placeholder(`This ${kind.kind} does not exist`, "It will appear here if it is created."),
    ),
  ];
}

/** @param {KubeObject} object */
function deletionNotice({ metadata: { deletionTimestamp, finalizers = [] } }) {
  const text = `This object is being deleted, and waits for the finalizers ${finalizers.join(", ")}.`;
  return deletionTimestamp && finalizers.length > 0 && h("p.callout.busy", {}, text);
}

/**
 * @param {Context} context
 * @param {Kind} kind
 * @param {KubeObject} object
 */
function tabs(context, kind, object) {
  const { route, namespace } = context;
  const resource = listed(kind);
  const extra = /** @type {Tabs<KubeObject> | undefined} */ (resource && EXTRA_TABS[resource]);
  /** @type {Tabs<KubeObject>} */
  const views = { Summary: summaryTab, ...extra, Events: eventsTab, YAML: yamlTab };
  const active = Object.keys(views).find((title) => title.toLowerCase() === route.query.tab) ?? "Summary";
  const offered = Object.keys(views).filter(
    (title) => !PERMISSIONS[title] || PERMISSIONS[title](context, object, kind),
  );
  const links = offered.map((title) =>
    h(
      "a",
      {
        key: title,
        href: href(route.path, { namespace, tab: title.toLowerCase() }),
        "aria-current": title === active && "page",
        "data-shortcut": SHORTCUTS[title],
      },
      title,
    ),
  );
  if (active !== "Terminal") keepTerminal(context, object);
  return [h("nav.tabs", { "aria-label": "Tabs" }, links), views[active](context, object, kind)];
}

/** @type {Tabs<KubeObject>[string]} */
function eventsTab(context, object, kind) {
  const columns = { ...COLUMNS.events };
  delete columns.Object;
  const content = loaded(context.cluster.eventsOf(object, kind.id === "nodes"), (events) =>
    events.length > 0
      ? sortableTable(context, columns, events)
      : placeholder("No recent events", "By default, events expire after an hour."),
  );
  return h("div.card", {}, content);
}

/** @type {Tabs<KubeObject>[string]} */
function yamlTab(context, object, kind) {
  if (PERMISSIONS.YAML(context, object, kind) === false)
    return h("div.card", {}, forbidden("read this object"));
  const view = () =>
    loaded(context.cluster.yaml(kind, object), (yaml) => {
      const text = context.route.query.managed ? yaml : withoutManagedFields(yaml);
      // Every second part is a key with its indentation.
      const parts = text
        .split(/^( *(?:- )?[\w./-]+:)(?= |$)/m)
        .map((part, index) => (index % 2 ? h("span.key", {}, part) : part));
      const copy = h(
        "span.push",
        {},
        copyButton("Copy", () => text),
      );
      return [
        h("div.toolbar", {}, toggle(context, "managed", "Show managed fields"), copy),
        h("pre.yaml", { tabindex: 0 }, parts),
      ];
    });
  return h("div.card", {}, isSecret(kind) ? concealed(context, kind, object, view) : view());
}
