// The values of ConfigMaps and Secrets. The page asks for those of a Secret only when the user does.

import { objectPath } from "../model/resources.js";
import { h } from "../ui/dom.js";
import { card, copyButton, forbidden, loaded, placeholder } from "../ui/widgets.js";

/**
 * Shows `view` once the user has asked for the Secret's values. Leaving the tab hides them again.
 * @param {Context} context
 * @param {Kind} kind
 * @param {KubeObject} secret
 * @param {() => Content} view
 */
export function concealed(context, kind, secret, view) {
  const { cluster, route } = context;
  const state = cluster.state(`reveal ${secret.metadata.uid} ${route.query.tab === "yaml"}`, () => ({
    revealed: false,
  }));
  if (cluster.may("get", kind, secret.metadata) === false) return forbidden("read this Secret");
  const onclick = () => {
    state.revealed = !state.revealed;
    context.redraw();
  };
  if (!state.revealed) return placeholder("The values are hidden", h("button", { onclick }, "Reveal"));
  return [view(), h("div.pager", {}, h("button", { onclick }, "Hide"))];
}

/**
 * @param {Context} context
 * @param {KubeObject} secret
 * @param {Kind} kind
 */
export function secretCard(context, secret, kind) {
  const { cluster } = context;
  const { uid, resourceVersion } = secret.metadata;
  const values = () =>
    loaded(
      cluster.once(`secret ${uid} ${resourceVersion}`, (signal) =>
        cluster.client.get(objectPath(kind, secret), signal),
      ),
      ({ data }) => entries({}, data),
    );
  return card("Data", concealed(context, kind, secret, values));
}

/** @param {Json} configMap */
export function configMapCard({ data, binaryData }) {
  return card("Data", entries(data, binaryData));
}

/**
 * @param {Record<string, string>} plain
 * @param {Record<string, string>} encoded In base64.
 */
function entries(plain = {}, encoded = {}) {
  const all = [
    ...Object.entries(plain).map(([key, text]) => ({ key, text, note: "" })),
    ...Object.entries(encoded).map(([key, value]) => ({ key, ...decode(value ?? "") })),
  ];
  if (all.length === 0) return placeholder("No data");
  return all.map(({ key, text, note }) =>
    h(
      "div.entry",
      { key },
      h(
        "div.title",
        {},
        h("strong", {}, key),
        h("span.muted", {}, note),
        h(
          "span.push",
          {},
          copyButton("Copy", () => text),
        ),
      ),
      h("pre", { tabindex: 0 }, text),
    ),
  );
}

/** @param {string} base64 */
function decode(base64) {
  const bytes = Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  try {
    return { text: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes), note: "" };
  } catch {
    return { text: base64, note: `${bytes.length} bytes of binary data, in base64` };
  }
}
