// The cluster as views read it. Each method returns the current state at once and subscribes to changes.

import { collectionPath, groupOf, kindOf, objectPath } from "../model/resources.js";
import { withQuery } from "../model/route.js";
import { parseChecks } from "../model/health.js";
import { History, sum, usageByName } from "../model/usage.js";
import { ApiError } from "./client.js";
import { fetchKinds, fetchNames } from "./discovery.js";
import { loadLibrary } from "./libraries.js";
import { tail } from "./logs.js";
import { repeat } from "./streams.js";
import { list, mirror, TABLE } from "./watch.js";

const METRICS_API = "metrics.k8s.io/v1beta1";
/** For metrics and health checks, which cannot be watched. */
const POLL_MS = 10_000;
const ACCESS_POLL_MS = 60_000;
const HISTORY_POLL_MS = 60_000;
const ANSWERS_MAX = 1000;

export class Cluster {
  #subscriptions;
  #history = new History();
  /** @type {Map<string, boolean>} Recent access reviews, which stand in while they are repeated. */
  #answers = new Map();
  /** Changing it reads discovery again. */
  #discoveryRound = 0;
  /** @type {Kind[] | undefined} */
  #lastKinds;

  /**
   * @param {import("./client.js").Client} client
   * @param {import("./subscriptions.js").Subscriptions} subscriptions
   */
  constructor(client, subscriptions) {
    this.client = client;
    this.#subscriptions = subscriptions;
  }

  /**
   * @template {Resource} R
   * @param {R} resource
   * @param {Scope} scope
   * @returns {Remote<Objects[R][]>}
   */
  watch(resource, scope = {}) {
    const path = collectionPath(resource, scope);
    /** @type {Remote<Map<string, KubeObject>>} */
    const { value, error } = this.#subscriptions.use(`watch ${path}`, (feed) =>
      mirror(this.client, path, feed),
    );
    return { value: value && /** @type {Objects[R][]} */ ([...value.values()]), error };
  }

  /**
   * Objects of any kind with their rows of the API server's table. Unless `whole` is set, they have only metadata.
   * @param {Kind} kind
   * @param {Scope} scope
   * @returns {Remote<Row[]>}
   */
  table(kind, scope, whole = false) {
    const path = withQuery(collectionPath(kind, scope), { includeObject: whole ? "Object" : "Metadata" });
    /** @type {Remote<Map<string, KubeObject>>} */
    const { value, error } =
      kind.verbs?.includes("watch") === false
        ? this.#poll(path, POLL_MS, async (signal) => (await list(this.client, path, signal, TABLE)).objects)
        : this.#subscriptions.use(`watch ${path}`, (feed) => mirror(this.client, path, feed, TABLE));
    return { value: value && [...value.values()], error };
  }

  /** @returns {Remote<Kind[]>} */
  kinds() {
    const key = `discovery ${this.#discoveryRound}`;
    const { value = this.#lastKinds, error } = this.#poll(key, ACCESS_POLL_MS, (signal) =>
      fetchKinds(this.client, signal),
    );
    this.#lastKinds = value;
    return { value, error };
  }

  /**
   * Reads discovery again, once for as long as a view calls this with the same reason.
   * @param {string} reason
   */
  refreshKinds(reason) {
    this.state(`refresh ${reason}`, () => this.#discoveryRound++);
  }

  /**
   * A snapshot of a kind's names and labels.
   * @param {Kind} kind
   * @param {string} namespace
   */
  names(kind, namespace) {
    return this.once(`names ${kind.id} ${namespace}`, (signal) =>
      fetchNames(this.client, kind, namespace, signal),
    );
  }

  /** @param {KubeObject} object */
  eventsOf({ metadata: { namespace, name, uid } }, isNode = false) {
    // Kubelets do not put the node's UID in its events.
    const fieldSelector = isNode
      ? `involvedObject.kind=Node,involvedObject.name=${name}`
      : `involvedObject.uid=${uid}`;
    return this.watch("events", { namespace, fieldSelector });
  }

  /**
   * The current usage of each object in the scope, and the history of their total.
   * @param {"nodes" | "pods"} resource
   * @param {Scope} scope
   */
  usage(resource, scope) {
    const path = collectionPath(resource, scope, METRICS_API);
    return this.#poll(path, POLL_MS, async (signal) => {
      const { items } = await this.client.get(path, signal).catch(async (error) => {
        // Without the add-on, limited users get 403 instead of 404. Discovery tells the two cases apart.
        if (ApiError.from(error).code === 403) await this.client.get(`/apis/${METRICS_API}`, signal);
        throw error;
      });
      const current = usageByName(items ?? []);
      const sample = { time: this.client.now(), ...sum([...current.values()]) };
      return { current, samples: current.size > 0 ? this.#history.add(path, sample) : [] };
    });
  }

  /**
   * The total usage in the scope during the last hour. Other metrics servers ignore the parameter and give no samples.
   * @param {"nodes" | "pods"} resource
   * @param {Scope} scope
   * @returns {Remote<{ samples: Sample[], complete: boolean }>}
   */
  usageHistory(resource, scope) {
    const path = withQuery(collectionPath(resource, scope, METRICS_API), { history: true });
    return this.#poll(path, HISTORY_POLL_MS, async (signal) => {
      const { samples = [], complete = true } = await this.client.get(path, signal);
      return { samples, complete };
    });
  }

  /** The API server's readiness checks. */
  checks() {
    return this.#poll("readyz", POLL_MS, async (signal) => {
      try {
        return parseChecks((await this.client.request("GET", "/readyz?verbose", { signal })).text);
      } catch (error) {
        // A server that is not ready lists its checks with status 500.
        const checks = parseChecks(ApiError.from(error).message);
        if (checks.length === 0) throw error;
        return checks;
      }
    });
  }

  /** The error that keeps the page from being up to date, if any. */
  outage() {
    return [...this.#subscriptions.errors("watch "), this.checks().error].find((error) => error?.transient);
  }

  /** @returns {Remote<{ gitVersion: string }>} */
  version() {
    return this.#poll("version", ACCESS_POLL_MS, (signal) => this.client.get("/version", signal));
  }

  /**
   * Whether the user may do something; `undefined` until that is known.
   * @param {string} verb
   * @param {Resource | Kind} target
   * @param {{ namespace?: string, name?: string }} object
   * @param {string} [subresource]
   */
  may(verb, target, { namespace, name }, subresource) {
    const { apiVersion, resource, clusterScoped, verbs } = kindOf(target);
    if (!subresource && verbs?.includes(verb) === false) return false;
    // One review then covers every kind for an administrator.
    const everything = this.#review({ verb: "*", group: "*", resource: "*" });
    if (everything !== false) return everything;
    const scope = clusterScoped ? undefined : namespace;
    return this.#review({ verb, group: groupOf(apiVersion), resource, subresource, namespace: scope, name });
  }

  /** @param {import("kubernetes-types/authorization/v1").ResourceAttributes} attributes */
  #review(attributes) {
    const key = JSON.stringify(attributes);
    const { value = this.#answers.get(key) } = this.#poll(key, ACCESS_POLL_MS, () =>
      this.client.allowed(attributes),
    );
    if (this.#answers.size >= ANSWERS_MAX) this.#answers.clear();
    if (value !== undefined) this.#answers.set(key, value);
    return value;
  }

  /** @param {string} namespace */
  mayWrite(namespace) {
    return this.#poll(`writes ${namespace}`, ACCESS_POLL_MS, () => this.client.mayWrite(namespace)).value;
  }

  /**
   * The object in the API server's YAML. The previous text stays while that of a new version loads.
   * @param {Kind} kind
   * @param {KubeObject} object
   * @returns {Remote<string>}
   */
  yaml(kind, object) {
    const path = objectPath(kind, object);
    const last = this.state(`yaml ${path}`, () => /** @type {Remote<string>} */ ({}));
    const { value = last.value, error } = this.once(
      `yaml ${path} ${object.metadata.resourceVersion}`,
      async (signal) => (await this.client.request("GET", path, { signal, accept: "application/yaml" })).text,
    );
    last.value = value;
    return { value, error };
  }

  /**
   * A container's log, which starts over when the container restarts.
   * @param {Pod} pod
   * @param {ContainerStatus} container
   * @param {boolean} previous
   * @param {number} linesMax
   * @returns {Remote<import("./logs.js").LogLine[]>}
   */
  log(pod, container, previous, linesMax) {
    const path = withQuery(objectPath("pods", pod, "log"), { container: container.name, previous });
    const follow = !previous && Boolean(container.state?.running);
    return this.#subscriptions.use(`${path} ${container.containerID} ${follow}`, (feed) =>
      tail(this.client, path, follow, feed, linesMax),
    );
  }

  /**
   * @template {keyof Libraries} N
   * @param {N} name
   */
  library(name) {
    return this.once(`library ${name}`, () => loadLibrary(name));
  }

  /**
   * A value that lasts as long as a view asks for it, for state that must not be part of the page's address.
   * @template T
   * @param {string} key
   * @param {(signal: AbortSignal) => T} create
   */
  state(key, create) {
    return /** @type {T} */ (this.run(`state ${key}`, (feed) => feed.publish(create(feed.signal))).value);
  }

  /**
   * Starts work that is aborted once no view asks for it.
   * @template T
   * @param {string} key
   * @param {(feed: Feed<T>) => unknown} start
   */
  run(key, start) {
    return this.#subscriptions.use(key, start);
  }

  /**
   * Keeps work going that another view started with `run`.
   * @param {string} prefix
   */
  retain(prefix) {
    this.#subscriptions.retain(prefix);
  }

  /**
   * @template T
   * @param {string} key
   * @param {(signal: AbortSignal) => Promise<T>} load Repeated until it succeeds.
   * @returns {Remote<T>}
   */
  once(key, load) {
    return this.#subscriptions.use(key, (feed) =>
      repeat(feed, 0, async () => {
        feed.publish(await load(feed.signal));
        return "done";
      }),
    );
  }

  /**
   * @template T
   * @param {string} key
   * @param {number} intervalMs
   * @param {(signal: AbortSignal) => Promise<T>} load
   * @returns {Remote<T>}
   */
  #poll(key, intervalMs, load) {
    return this.#subscriptions.use(key, (feed) =>
      repeat(feed, intervalMs, async () => feed.publish(await load(feed.signal))),
    );
  }
}
