// Lists of objects, as a page or as part of another object's page.

import { age, COLUMNS } from "../model/columns.js";
import { count } from "../model/format.js";
import { filter } from "../model/listing.js";
import { reference, RESOURCES } from "../model/resources.js";
import { h } from "../ui/dom.js";
import { sortableTable } from "../ui/table.js";
import { filterBox, loaded, placeholder } from "../ui/widgets.js";
import { usageColumns } from "./usage.js";

/**
 * @template {Listed} R
 * @param {Context} context
 * @param {R} resource
 */
export function listPage(context, resource) {
  const { cluster, namespace, route } = context;
  const { title, clusterScoped } = RESOURCES[resource];
  const remote = cluster.watch(resource, { namespace });
  const columns = columnsOf(context, resource, { namespace });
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
      h("span.push", {}, filterBox(context, "Filter by text or label=value")),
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
  const { kind, clusterScoped } = RESOURCES[resource];
  /** @type {Columns<KubeObject>} */
  const namespace =
    scope.namespace || clusterScoped ? {} : { Namespace: ({ metadata }) => metadata.namespace };
  if (resource === "events") return { ...COLUMNS[resource], ...namespace };
  return {
    Name: ({ metadata }) => reference(kind, metadata),
    ...namespace,
    ...COLUMNS[resource],
    ...usageColumns(context, resource, scope),
    Age: ({ metadata }) => age(metadata.creationTimestamp),
  };
}
