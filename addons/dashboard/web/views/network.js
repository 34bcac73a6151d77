// Where Services and Ingresses send their traffic.

import { count } from "../model/format.js";
import { reference } from "../model/resources.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { card, loaded, placeholder } from "../ui/widgets.js";

const ENDPOINTS_MAX = 100;

/** @type {Columns<Objects["endpointslices"]["endpoints"][number]>} */
const ENDPOINT_COLUMNS = {
  Address: ({ addresses }) => addresses.join(", "),
  Status: ({ conditions }) =>
    conditions?.ready === false ? { text: "NotReady", tone: "busy" } : { text: "Ready", tone: "good" },
  Target: ({ targetRef }) => targetRef && reference(targetRef.kind, targetRef),
  Node: ({ nodeName }) => reference("Node", { name: nodeName }),
};

/**
 * @param {Context} context
 * @param {KubeObject} service
 */
export function endpointsCard(context, { metadata: { namespace, name } }) {
  const remote = context.cluster.watch("endpointslices", {
    namespace,
    labelSelector: `kubernetes.io/service-name=${name}`,
  });
  const content = loaded(remote, (slices) => {
    const endpoints = slices.flatMap((slice) => slice.endpoints ?? []);
    if (endpoints.length === 0)
      return placeholder("No endpoints", "Check that the selector matches running pods.");
    const more = endpoints.length - ENDPOINTS_MAX;
    return [
      table(context, ENDPOINT_COLUMNS, endpoints.slice(0, ENDPOINTS_MAX)),
      more > 0 && h("div.pager", {}, `${count(more)} more`),
    ];
  });
  return card("Endpoints", content);
}

/**
 * @param {Context} context
 * @param {Objects["ingresses"]} ingress
 */
export function rulesCard(context, { metadata: { namespace }, spec }) {
  const rules = (spec.rules ?? []).flatMap(
    ({ host = "*", http }) => http?.paths.map((path) => ({ host, ...path })) ?? [],
  );
  if (spec.defaultBackend) rules.push({ host: "*", pathType: "Default", backend: spec.defaultBackend });
  /** @type {Columns<(typeof rules)[number]>} */
  const columns = {
    Host: ({ host }) => host,
    Path: ({ path }) => path,
    Match: ({ pathType }) => pathType,
    Service: ({ backend }) => reference("Service", { namespace, name: backend.service?.name }),
    Port: ({ backend }) => backend.service?.port?.name ?? backend.service?.port?.number,
  };
  return card("Rules", table(context, columns, rules));
}
