// The frame around every page: navigation, namespace, connection state and user.

import { findKind } from "../model/kinds.js";
import { kindOf, LISTED } from "../model/resources.js";
import { href, isNamespaceName } from "../model/route.js";
import { h, valueOf } from "../ui/dom.js";
import { badge, loaded, placeholder, select } from "../ui/widgets.js";
import { detailPage } from "./detail.js";
import { openApply } from "./editor.js";
import { listPage } from "./list.js";
import { kindsPage, sidebar } from "./navigation.js";
import { overviewPage } from "./overview.js";
import { openSearch } from "./search.js";

/**
 * @param {Context} context
 * @param {{ user: string, home: string, signOut: () => void }} session
 */
export function shell(context, { user, home, signOut }) {
  const { cluster, route, namespace } = context;
  const main = h("main", { key: route.path.join("/"), tabindex: -1 }, pageOrError(context));
  const picker = namespacePicker(context, !home);
  const outage = cluster.outage();
  const menu = cluster.state("menu", () => ({ open: false }));
  /** @param {boolean} open */
  const setMenu = (open) => {
    menu.open = open;
    context.redraw();
  };
  const account = [
    h("span.user", { title: user }, shortName(user)),
    h("button", { onclick: () => signOut() }, "Sign out"),
  ];
  const header = h(
    "header",
    {},
    h(
      "button.menu",
      { "aria-label": "Menu", "aria-expanded": String(menu.open), onclick: () => setMenu(true) },
      "☰",
    ),
    picker,
    h(
      "button.find",
      { "data-shortcut": ":", "aria-label": "Search", onclick: () => openSearch(context) },
      "Search",
      h("kbd", {}, "Ctrl K"),
    ),
    cluster.mayWrite(namespace || "default") &&
      h(
        "button",
        { "data-shortcut": "a", "aria-label": "Apply YAML", onclick: () => openApply(context) },
        "Apply",
        h("span.optional", {}, " YAML"),
      ),
    h(
      "span.push.connection",
      { role: "status", "aria-label": "Connection" },
      badge(outage ? { text: "Disconnected", tone: "bad" } : { text: "Live", tone: "good" }),
    ),
    h("div.account", {}, account),
  );
  const banner =
    outage &&
    h("p.callout.bad", { role: "alert" }, `This page may be out of date: ${outage.message}. Reconnecting…`);
  return h(
    "div.shell",
    { "data-stale": Boolean(outage), "data-menu": menu.open },
    sidebar(context, menu.open && h("div.account", {}, account), () => menu.open && setMenu(false)),
    menu.open && h("div.backdrop", { onclick: () => setMenu(false) }),
    h("div.workspace", {}, header, banner, main),
  );
}

/**
 * The account of a sign-in from `kubeadm dashboard` is shown as its role.
 * @param {string} user
 */
function shortName(user) {
  const account = user.replace(/^system:serviceaccount:/, "");
  const signIn = /^(?:keelson-sign-in|kube-system):dashboard-([^.]+)-[0-9a-f]{8}(?:\.|$)/;
  return signIn.exec(account)?.[1] ?? account;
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
  const namespace = names.length > 1 ? names[0] : undefined;
  const invalid = [context.namespace, namespace].find((name) => name && !isNamespaceName(name));
  if (invalid) return placeholder("Invalid namespace", `"${invalid}" is not a namespace name.`);
  if (!first) return overviewPage(context);
  if (first === "kinds") return kindsPage(context);
  const kinds = context.cluster.kinds();
  // The built-in pages need not wait for discovery.
  const kind = findKind(kinds.value ?? LISTED.map(kindOf), first);
  if (kind && names.length === 0) return listPage(context, kind);
  if (kind && names.length === (kind.clusterScoped ? 1 : 2))
    return detailPage(context, kind, { namespace, name: names[names.length - 1] });
  context.cluster.refreshKinds(first);
  return loaded(kinds, () => placeholder("Page not found", h("a", { href: href([]) }, "Go to the overview")));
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
