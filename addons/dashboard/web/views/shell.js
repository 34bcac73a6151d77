// The frame around every page: navigation, namespace, connection state and user.

import { LISTED, RESOURCES } from "../model/resources.js";
import { href, isNamespaceName } from "../model/route.js";
import { h, valueOf } from "../ui/dom.js";
import { showShortcuts } from "../ui/keyboard.js";
import { themePicker } from "../ui/theme.js";
import { badge, placeholder, select } from "../ui/widgets.js";
import { detailPage } from "./detail.js";
import { listPage } from "./list.js";
import { overviewPage } from "./overview.js";

/**
 * @param {Context} context
 * @param {{ user: string, home: string, signOut: () => void }} session
 */
export function shell(context, { user, home, signOut }) {
  const main = h("main", { key: context.route.path.join("/"), tabindex: -1 }, pageOrError(context));
  const picker = namespacePicker(context, !home);
  const outage = context.cluster.outage();
  const header = h(
    "header",
    {},
    picker,
    h(
      "span.push",
      { role: "status", "aria-label": "Connection" },
      badge(outage ? { text: "Disconnected", tone: "bad" } : { text: "Live", tone: "good" }),
    ),
    h("span.user", { title: user }, user.replace(/^system:serviceaccount:/, "")),
    h("button", { onclick: () => signOut() }, "Sign out"),
  );
  const banner =
    outage &&
    h("p.callout.bad", { role: "alert" }, `This page may be out of date: ${outage.message}. Reconnecting…`);
  return h(
    "div.shell",
    { "data-stale": Boolean(outage) },
    navigation(context),
    h("div.workspace", {}, header, banner, main),
  );
}

/**
 * A view that throws must not leave old data on a page that says it is live.
 * @param {Context} context
 */
function pageOrError(context) {
  try {
    return page(context);
  } catch (error) {
    reportError(error);
    return placeholder("This page cannot be displayed", String(error));
  }
}

/** @param {Context} context */
function page(context) {
  const [first, ...names] = context.route.path;
  const resource = LISTED.find((resource) => resource === first);
  const namespace = names.length > 1 ? names[0] : undefined;
  const invalid = [context.namespace, namespace].find((name) => name && !isNamespaceName(name));
  if (invalid) return placeholder("Invalid namespace", `"${invalid}" is not a namespace name.`);
  if (!first) return overviewPage(context);
  if (resource && names.length === 0) return listPage(context, resource);
  if (resource && names.length === (RESOURCES[resource].clusterScoped ? 1 : 2))
    return detailPage(context, resource, { namespace, name: names[names.length - 1] });
  return placeholder("Page not found", h("a", { href: href([]) }, "Go to the overview"));
}

/** @param {Context} context */
function navigation({ route, namespace }) {
  /**
   * @param {string[]} path
   * @param {{ title: string, key?: string }} page
   */
  const link = (path, { title, key }) =>
    h(
      "a",
      {
        href: href(path, { namespace }),
        "data-key": key,
        "aria-current": route.path[0] === path[0] && "page",
      },
      title,
    );
  const links = LISTED.map((resource, index) => {
    const { section } = RESOURCES[resource];
    const opensSection = index > 0 && RESOURCES[LISTED[index - 1]].section !== section;
    return [opensSection && h("span.section", {}, section), link([resource], RESOURCES[resource])];
  });
  return h(
    "nav.sidebar",
    { "aria-label": "Main" },
    h("div.brand", {}, h("img", { src: "icon.svg", alt: "" }), "Keelson"),
    link([], { title: "Overview", key: "o" }),
    links,
    h(
      "footer",
      {},
      themePicker(),
      h(
        "button",
        { onclick: showShortcuts, title: "Keyboard shortcuts", "aria-label": "Keyboard shortcuts" },
        "?",
      ),
    ),
  );
}

/**
 * A list of namespaces, or a text field for users who may not list them.
 * @param {Context} context
 * @param {boolean} clusterWide
 */
function namespacePicker({ cluster, route, namespace }, clusterWide) {
  const { value: namespaces = [], error } = cluster.watch("namespaces");
  /** @param {string} namespace */
  const choose = (namespace) => {
    const kept = route.path.length === 1 ? route.query : {};
    location.hash = href(route.path.slice(0, 1), { ...kept, page: "", namespace });
  };
  if (error && namespaces.length === 0) {
    return h(
      "label",
      {},
      "Namespace",
      h("input", { id: "namespace", value: namespace, onchange: (event) => choose(valueOf(event).trim()) }),
    );
  }
  const names = new Set([
    clusterWide ? "" : namespace,
    namespace,
    ...namespaces.map(({ metadata }) => metadata.name),
  ]);
  return select(
    "Namespace",
    [...names].sort().map((name) => [name, name || "All namespaces"]),
    namespace,
    choose,
  );
}
