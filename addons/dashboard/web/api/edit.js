// Edits one object: merges the edit into the current version, tries it as a dry run, and then saves it.

import { equal, toText } from "../model/json.js";
import { diff, editable, ManifestError, parseExactly, parseObjects, toYaml } from "../model/manifest.js";
import { merge } from "../model/merge.js";
import { objectPath } from "../model/resources.js";
import { withQuery } from "../model/route.js";
import { qualifiedName } from "../model/usage.js";
import { ApiError, WRITE_OPTIONS } from "./client.js";

/** How often a write is repeated because the object changed under it. */
const ATTEMPTS = 8;

/** @implements {Draft} */
export class Edit {
  #client;
  #library;
  #kind;
  #target;
  /** @type {Json} */
  #base = {};

  /**
   * @param {import("./client.js").Client} client
   * @param {Libraries["editor"]} library
   * @param {Kind} kind
   * @param {KubeObject} target
   */
  constructor(client, library, kind, target) {
    this.#client = client;
    this.#library = library;
    this.#kind = kind;
    this.#target = target;
  }

  async load() {
    this.#base = (await this.#fetch()).content;
    return toYaml(this.#library, this.#base);
  }

  /**
   * @param {string} text
   * @returns {Promise<Review>}
   */
  async review(text) {
    const [mine, ...others] = parseObjects(this.#library, text);
    /** @param {Json} object */
    const identity = ({ apiVersion, kind, metadata }) => [
      apiVersion,
      kind,
      metadata.namespace,
      metadata.name,
    ];
    if (others.length > 0 || !equal(identity(mine), identity(this.#base)))
      throw new ManifestError(
        "An edit cannot change apiVersion, kind, name or namespace, or add objects. Use Apply YAML for that.",
      );
    return this.#review(editable(mine, this.#kind));
  }

  /**
   * @param {Json} mine
   * @param {{ side: "mine" | "theirs", conflicts: unknown }} [choice] It holds only for the conflicts that the user saw.
   * @returns {Promise<Review>}
   */
  async #review(mine, choice, attempt = 1) {
    const { content, resourceVersion } = await this.#fetch();
    const { value, conflicts } = merge(this.#base, mine, content, choice?.side ?? "mine");
    if (conflicts.length > 0 && !equal(conflicts, choice?.conflicts)) {
      /** @param {unknown} value */
      const show = (value) => (value === undefined ? "(removed)" : toText(value));
      return {
        changes: [],
        warnings: ["Someone else changed the same fields while you were editing."],
        conflicts: conflicts.map(({ path, mine, theirs }) => ({
          Field: path,
          Yours: show(mine),
          Theirs: show(theirs),
        })),
        choices: {
          "Keep theirs": () => this.#review(mine, { side: "theirs", conflicts }),
          "Keep yours": () => this.#review(mine, { side: "mine", conflicts }),
        },
      };
    }
    const merged = /** @type {Json} */ (value);
    const tried = await this.#put(merged, resourceVersion, attempt, "All");
    if (!tried) return this.#review(mine, choice, attempt + 1);
    const after = editable(parseExactly(this.#library, tried.text), this.#kind);
    const title = `${this.#kind.kind} ${qualifiedName(this.#target)}`;
    const notice = "The object changed while you were editing. Those changes are kept.";
    return {
      changes: [{ title, hunks: diff(this.#library, content, after) }],
      warnings: [...(equal(content, this.#base) ? [] : [notice]), ...tried.warnings],
      apply: equal(content, after) ? undefined : () => this.#save(mine, content, merged),
    };
  }

  /**
   * Saves what the user reviewed, or returns a new review if more than the status has changed since.
   * @param {Json} mine
   * @param {Json} reviewed
   * @param {Json} merged
   */
  async #save(mine, reviewed, merged) {
    for (let attempt = 1; ; attempt++) {
      const { content, resourceVersion } = await this.#fetch();
      if (!equal(content, reviewed)) {
        const next = await this.#review(mine);
        return next.apply || next.conflicts ? next : undefined;
      }
      if (await this.#put(merged, resourceVersion, attempt)) return undefined;
    }
  }

  /**
   * Returns nothing if the version is no longer current and attempts are left.
   * @param {Json} content
   * @param {string} resourceVersion
   * @param {number} attempt
   * @param {"All"} [dryRun]
   */
  async #put(content, resourceVersion, attempt, dryRun) {
    const body = {
      ...content,
      metadata: { ...content.metadata, uid: this.#target.metadata.uid, resourceVersion },
    };
    const path = withQuery(objectPath(this.#kind, this.#target), { ...WRITE_OPTIONS, dryRun });
    try {
      return await this.#client.request("PUT", path, { body });
    } catch (error) {
      if (ApiError.from(error).code !== 409 || attempt === ATTEMPTS) throw error;
      return undefined;
    }
  }

  async #fetch() {
    const { text } = await this.#client.request("GET", objectPath(this.#kind, this.#target));
    const object = parseExactly(this.#library, text);
    if (object.metadata.uid !== this.#target.metadata.uid)
      throw new ManifestError(
        `This ${this.#kind.kind} was deleted and created again. Copy your text and start over.`,
      );
    return { content: editable(object, this.#kind), resourceVersion: object.metadata.resourceVersion };
  }
}
