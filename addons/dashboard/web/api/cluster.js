// The cluster as views read it. Each method returns the current state at once and subscribes to changes.

import { collectionPath, objectPath, RESOURCES } from "../model/resources.js";
import { withQuery } from "../model/route.js";
import { parseChecks } from "../model/health.js";
import { History, sum, usageByName } from "../model/usage.js";
import { ApiError } from "./client.js";
import { tail } from "./logs.js";
import { repeat } from "./streams.js";
import { mirror } from "./watch.js";

const METRICS_API = "metrics.k8s.io/v1beta1";
/** For metrics and health checks, which cannot be watched. */
const POLL_MS = 10_000;
const ACCESS_POLL_MS = 60_000;

export class Cluster {
  #subscriptions;
  #history = new History();
  /** @type {{ uid: string, value?: string }} */
  #lastYaml = { uid: "" };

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

  /** The API server's readiness checks. */
  checks() {
    return this.#poll("readyz", POLL_MS, async (signal) => {
      try {
        return parseChecks(await (await this.client.fetch("/readyz?verbose", { signal })).text());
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
   * @param {Resource} resource
   * @param {KubeObject} object
   * @param {string} [subresource]
   */
  mayPatch(resource, { metadata: { namespace, name } }, subresource) {
    const group = RESOURCES[resource].apiVersion.split("/").at(-2) ?? "";
    const attributes = { verb: "patch", group, resource, subresource, namespace, name };
    return this.#poll(JSON.stringify(attributes), ACCESS_POLL_MS, () => this.client.allowed(attributes));
  }

  /**
   * The object in the API server's YAML. The previous text stays while that of a new version loads.
   * @param {Resource} resource
   * @param {KubeObject} object
   * @returns {Remote<string>}
   */
  yaml(resource, object) {
    const { uid, resourceVersion } = object.metadata;
    if (this.#lastYaml.uid !== uid) this.#lastYaml = { uid };
    /** @type {Remote<string>} */
    const { value = this.#lastYaml.value, error } = this.#subscriptions.use(
      `yaml ${uid} ${resourceVersion}`,
      (feed) =>
        repeat(feed, 0, async () => {
          const options = { signal: feed.signal, headers: { Accept: "application/yaml" } };
          feed.publish(await (await this.client.fetch(objectPath(resource, object), options)).text());
          return "done";
        }),
    );
    this.#lastYaml.value = value;
    return { value, error };
  }

  /**
   * A container's log, which starts over when the container restarts.
   * @param {Pod} pod
   * @param {ContainerStatus} container
   * @param {boolean} previous
   * @returns {Remote<import("./logs.js").LogLine[]>}
   */
  log(pod, container, previous) {
    const path = withQuery(objectPath("pods", pod, "log"), { container: container.name, previous });
    const follow = !previous && Boolean(container.state?.running);
    return this.#subscriptions.use(`${path} ${container.containerID} ${follow}`, (feed) =>
      tail(this.client, path, follow, feed),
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
