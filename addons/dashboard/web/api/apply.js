// Creates or changes the objects of a manifest by server-side apply, after a dry run of all of them.

import { kindFor } from "../model/kinds.js";
import { diff, editable, ManifestError, maskSecret, parseExactly, parseObjects } from "../model/manifest.js";
import { collectionPath, groupOf, isSecret, objectPath } from "../model/resources.js";
import { withQuery } from "../model/route.js";
import { ApiError, WRITE_OPTIONS } from "./client.js";
import { fetchKinds } from "./discovery.js";

/** Other objects may depend on these, so they are applied first. */
const FOUNDATIONS = ["Namespace", "CustomResourceDefinition"];
/** A new kind is served shortly after its definition is created. */
const NEW_KIND_ATTEMPTS = 20;
const NEW_KIND_PAUSE_MS = 500;

/** @typedef {{ object: Json & KubeObject, kind: Kind, title: string, isNewKind: boolean, force?: boolean }} Item */

/** @implements {Draft} */
export class Apply {
  #client;
  #library;
  #namespace;

  /**
   * @param {import("./client.js").Client} client
   * @param {Libraries["editor"]} library
   * @param {string} namespace For objects that name none.
   */
  constructor(client, library, namespace) {
    this.#client = client;
    this.#library = library;
    this.#namespace = namespace;
  }

  async load() {
    return "";
  }

  /** @param {string} text */
  async review(text) {
    const objects = parseObjects(this.#library, text);
    const kinds = await fetchKinds(this.#client);
    objects.sort((a, b) => Number(FOUNDATIONS.includes(b.kind)) - Number(FOUNDATIONS.includes(a.kind)));
    return this.#review(objects.map((object) => this.#resolve(object, kinds, objects)));
  }

  /**
   * @param {Json} source
   * @param {Kind[]} kinds
   * @param {Json[]} all
   * @returns {Item}
   */
  #resolve(source, kinds, all) {
    const served = kindFor(kinds, source);
    const found = served ?? definedIn(all, source);
    if (!found) throw new ManifestError(`The cluster has no kind ${source.kind} in ${source.apiVersion}.`);
    const kind = { ...found, apiVersion: source.apiVersion };
    const object = /** @type {Item["object"]} */ (editable(source, kind));
    const { metadata } = object;
    metadata.namespace = kind.clusterScoped ? undefined : metadata.namespace || this.#namespace;
    const name = [metadata.namespace ?? [], metadata.name || `${metadata.generateName}…`].flat().join("/");
    return { object, kind, title: `${kind.kind} ${name}`, isNewKind: !served };
  }

  /**
   * @param {Item[]} items
   * @returns {Promise<Review>}
   */
  async #review(items) {
    /** @type {Review & Required<Pick<Review, "conflicts">>} */
    const review = { changes: [], warnings: [], conflicts: [] };
    /** @type {Set<Item>} */
    const disputed = new Set();
    const newNamespaces = new Set();
    for (const item of items) {
      try {
        const checked = !item.isNewKind && !newNamespaces.has(item.object.metadata.namespace);
        const { change, warnings, isNew } = await this.#try(item, checked);
        if (isNew && item.kind.id === "namespaces") newNamespaces.add(item.object.metadata.name);
        review.changes.push(change);
        review.warnings.push(...warnings.map((warning) => `${item.title}: ${warning}`));
      } catch (cause) {
        const { code, message, causes } = ApiError.from(cause);
        const fields = causes.filter(({ reason }) => reason === "FieldManagerConflict");
        if (fields.length === 0) throw new ApiError(code, `${item.title}: ${message}`);
        disputed.add(item);
        review.conflicts.push(
          ...fields.map(({ field, message }) => ({ Object: item.title, Field: field, Message: message })),
        );
      }
    }
    if (disputed.size === 0) return { ...review, conflicts: undefined, apply: () => this.#apply(items) };
    const force = () =>
      this.#review(items.map((item) => (disputed.has(item) ? { ...item, force: true } : item)));
    const warnings = ["Other managers own these fields, and may change them back."];
    return { changes: [], warnings, conflicts: review.conflicts, choices: { "Take over the fields": force } };
  }

  /**
   * @param {Item} item
   * @param {boolean} checked Whether a dry run is possible.
   */
  async #try(item, checked) {
    const { object, kind, title } = item;
    /** @param {{ text: string }} response */
    const read = ({ text }) => editable(parseExactly(this.#library, text), kind);
    const before =
      checked && object.metadata.name
        ? await this.#client.request("GET", objectPath(kind, object)).then(read, (error) => {
            if (ApiError.from(error).code !== 404) throw error;
            return undefined;
          })
        : undefined;
    const tried = checked ? await this.#write(item, "All") : undefined;
    const after = tried ? read(tried) : object;
    const [old, next] = isSecret(kind) ? maskSecret(before, after) : [before, after];
    const note = before ? "" : checked ? "new" : "new; checked only once its namespace or definition exists";
    return {
      change: { title, note, hunks: diff(this.#library, old, next) },
      warnings: tried?.warnings ?? [],
      isNew: !before,
    };
  }

  /** @param {Item[]} items */
  async #apply(items) {
    for (const [index, item] of items.entries()) {
      for (let attempt = 1; ; attempt++) {
        try {
          await this.#write(item);
          break;
        } catch (cause) {
          const { code, message } = ApiError.from(cause);
          if (code !== 404 || !item.isNewKind || attempt === NEW_KIND_ATTEMPTS)
            throw new ApiError(
              code,
              `Applied ${index} of ${items.length} objects. ${item.title}: ${message}`,
            );
          await new Promise((resolve) => setTimeout(resolve, NEW_KIND_PAUSE_MS));
        }
      }
    }
    return undefined;
  }

  /**
   * @param {Item} item
   * @param {"All"} [dryRun]
   */
  #write({ object: body, kind, force }, dryRun) {
    const { name, namespace } = body.metadata;
    const options = { ...WRITE_OPTIONS, dryRun };
    if (!name)
      return this.#client.request("POST", withQuery(collectionPath(kind, { namespace }), options), {
        body,
        once: !dryRun,
      });
    const path = withQuery(objectPath(kind, body), { ...options, force });
    return this.#client.request("PATCH", path, { body, type: "application/apply-patch+yaml" });
  }
}

/**
 * The object's kind, if a definition in the same manifest introduces it.
 * @param {Json[]} objects
 * @param {Json} object
 * @returns {Kind | undefined}
 */
function definedIn(objects, { apiVersion, kind }) {
  const definition = objects.find(
    ({ kind: own, spec }) =>
      own === "CustomResourceDefinition" && spec?.group === groupOf(apiVersion) && spec?.names?.kind === kind,
  );
  if (!definition) return undefined;
  const { names, scope } = definition.spec;
  const [id, clusterScoped] = [definition.metadata.name, scope === "Cluster"];
  return { id, resource: names.plural, apiVersion, kind, title: kind, clusterScoped, subresources: [] };
}
