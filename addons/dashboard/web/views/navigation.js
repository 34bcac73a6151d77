// The sidebar, and the page that lists every kind. Both offer only what the user may list.

import { count } from "../model/format.js";
import { isCustom } from "../model/kinds.js";
import { groupOf, kindOf, LISTED, RESOURCES } from "../model/resources.js";
import { href } from "../model/route.js";
import { hasWords, wordsOf } from "../model/search.js";
import { h } from "../ui/dom.js";
import { showShortcuts } from "../ui/keyboard.js";
import { table } from "../ui/table.js";
import { themePicker } from "../ui/theme.js";
import { filterBox, loaded, placeholder } from "../ui/widgets.js";

/** @type {Record<string, string[]>} The kinds with generic pages that each section ends with. */
const SECTIONS = {
  Cluster: ["namespaces"],
  Workloads: [],
  Network: ["networkpolicies.networking.k8s.io"],
  Configuration: ["configmaps", "secrets"],
  Storage: [],
};
const CUSTOM_KINDS_MAX = 10;

/**
 * @param {Context} context
 * @param {Content} account
 * @param {() => void} onChoice
 */
export function sidebar(context, account, onChoice) {
  const { cluster, route, namespace } = context;
  const kinds = cluster.kinds().value ?? [];
  /** @type {(id: string | undefined, title: string, key?: string) => Content} */
  const link = (id, title, key) =>
    h(
      "a",
      {
        key: id,
        href: href(id ? [id] : [], { namespace }),
        "data-key": key,
        "aria-current": route.path[0] === id && "page",
        onclick: onChoice,
      },
      title,
    );
  /** @type {(title: string, members: (Kind & { key?: string })[]) => Content} */
  const section = (title, members) => {
    const offered = members.filter((kind) => cluster.may("list", kind, { namespace }) !== false);
    return [
      offered.length > 0 && title !== "Cluster" && h("span.section", { key: title }, title),
      offered.map(({ id, title, key }) => link(id, title, key)),
    ];
  };
  const sections = Object.entries(SECTIONS).map(([title, ids]) =>
    section(title, [
      ...LISTED.filter((resource) => RESOURCES[resource].section === title).map(kindOf),
      ...kinds.filter(({ id }) => ids.includes(id)),
    ]),
  );
  const help = "Keyboard shortcuts";
  return h(
    "nav.sidebar",
    { "aria-label": "Main" },
    h("div.brand", {}, h("img", { src: "icon.svg", alt: "" }), "Keelson"),
    link(undefined, "Overview", "o"),
    link("kinds", "All kinds", "a"),
    sections,
    section("Custom resources", kinds.filter(isCustom).slice(0, CUSTOM_KINDS_MAX)),
    h(
      "footer",
      {},
      account,
      themePicker(),
      h("button", { onclick: showShortcuts, title: help, "aria-label": help }, "?"),
    ),
  );
}

/** @param {Context} context */
export function kindsPage(context) {
  const { cluster, namespace, route } = context;
  cluster.refreshKinds("kinds");
  const words = wordsOf(route.query.filter ?? "");
  /** @type {Columns<Kind>} */
  const columns = {
    Name: ({ id, title }) => ({ text: title, href: href([id]) }),
    Group: ({ apiVersion }) => groupOf(apiVersion) || "core",
    Version: ({ apiVersion }) => apiVersion.split("/").at(-1),
    "Short names": ({ shortNames }) => shortNames?.join(", "),
    Scope: ({ clusterScoped }) => (clusterScoped ? "Cluster" : "Namespace"),
  };
  const remote = cluster.kinds();
  const shown = (remote.value ?? [])
    .filter((kind) => cluster.may("list", kind, { namespace }))
    .filter(({ id, title, apiVersion, shortNames }) =>
      hasWords([id, title, apiVersion, shortNames].join(" "), words),
    )
    .sort((a, b) => a.title.localeCompare(b.title));
  return [
    h(
      "div.title",
      {},
      h("h1", {}, "All kinds"),
      h("span.total", {}, count(shown.length)),
      h("span.push", {}, filterBox(context, "Filter kinds")),
    ),
    h(
      "div.card",
      {},
      loaded(remote, () =>
        shown.length > 0 ? table(context, columns, shown) : placeholder("No kind matches"),
      ),
    ),
  ];
}
