// Lists of objects, as a page or as part of another object's page.

import { age, COLUMNS } from "../model/columns.js";
import { count } from "../model/format.js";
import { printedColumns } from "../model/kinds.js";
import { filter } from "../model/listing.js";
import { kindOf, listed, pageOf } from "../model/resources.js";
import { h } from "../ui/dom.js";
import { sortableTable } from "../ui/table.js";
import { filterBox, loaded, placeholder, toggle } from "../ui/widgets.js";
import { usageColumns } from "./usage.js";

/**
 * A kind with a page of its own has the page's columns, and any other the server's. The wide view has all of the server's.
 * @param {Context} context
 * @param {Kind} kind
 */
export function listPage(context, kind) {
  const { cluster, namespace, route } = context;
  const { title, clusterScoped } = kind;
  const wide = Boolean(route.query.wide);
  const resource = !wide && listed(kind);
  /** @type {Remote<Row[]>} */
  const remote = resource ? cluster.watch(resource, { namespace }) : cluster.table(kind, { namespace });
  const columns = resource
    ? /** @type {Columns<Row>} */ (columnsOf(context, resource, { namespace }))
    : framed(kind, { namespace }, printedColumns(remote.value?.[0], wide));
  const shown = filter(remote.value ?? [], columns, route.query.filter ?? "");
  const total =
    remote.value && `${route.query.filter ? `${count(shown.length)} of ` : ""}${count(remote.value.length)}`;
  const content = loaded(remote, (objects) => {
    if (shown.length > 0) return sortableTable(context, columns, shown);
    if (objects.length > 0) return placeholder("Nothing matches the filter");
    return placeholder(
      `No ${title} in ${namespace && !clusterScoped ? `namespace ${namespace}` : "this cluster"}`,
    );
  });
  return [
    h(
      "div.title",
      {},
      h("h1", {}, title),
      h("span.total", {}, total),
      h("span.push", {}, toggle(context, "wide", "Wide")),
      filterBox(context, "Filter by text or label=value"),
    ),
    h("div.card", {}, content),
  ];
}

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 * @param {Scope} scope
 * @returns {Columns<Objects[R]>}
 */
export function columnsOf(context, resource, scope) {
  /** @type {Columns<Objects[R]>} */
  const own = { ...COLUMNS[resource], ...usageColumns(context, resource, scope) };
  if (resource !== "events") return framed(kindOf(resource), scope, own);
  return scope.namespace ? own : { ...own, Namespace: ({ metadata }) => metadata.namespace };
}

/**
 * Puts the name, the namespace and the age around a kind's columns.
 * @template {KubeObject} T
 * @param {Kind} kind
 * @param {Scope} scope
 * @param {Columns<T>} columns
 * @returns {Columns<T>}
 */
function framed(kind, scope, columns) {
  /** @type {Columns<KubeObject>} */
  const namespace =
    scope.namespace || kind.clusterScoped ? {} : { Namespace: ({ metadata }) => metadata.namespace };
  return {
    Name: ({ metadata }) => ({ text: metadata.name, href: pageOf(kind, metadata) }),
    ...namespace,
    ...columns,
    Age: ({ metadata }) => age(metadata.creationTimestamp),
  };
}
