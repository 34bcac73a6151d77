// Types shared by all modules. This file is not served.

import type * as apps from "kubernetes-types/apps/v1";
import type * as autoscaling from "kubernetes-types/autoscaling/v2";
import type * as batch from "kubernetes-types/batch/v1";
import type * as coordination from "kubernetes-types/coordination/v1";
import type * as core from "kubernetes-types/core/v1";
import type * as discovery from "kubernetes-types/discovery/v1";
import type * as meta from "kubernetes-types/meta/v1";
import type * as networking from "kubernetes-types/networking/v1";
import type * as storage from "kubernetes-types/storage/v1";

type Identity = "name" | "uid" | "resourceVersion" | "creationTimestamp";
/** An object as the API server returns it, where `spec` and `status` are always present. */
type Stored<T> = T & KubeObject & Required<Pick<T, keyof T & ("spec" | "status")>>;

declare global {
  interface KubeObject {
    metadata: meta.ObjectMeta & Record<Identity, string>;
  }

  /** The object type of each resource that the page reads. */
  interface Objects {
    controllerrevisions: Stored<apps.ControllerRevision>;
    cronjobs: Stored<batch.CronJob>;
    daemonsets: Stored<apps.DaemonSet>;
    deployments: Stored<apps.Deployment>;
    endpointslices: Stored<discovery.EndpointSlice>;
    events: Stored<core.Event>;
    horizontalpodautoscalers: Stored<autoscaling.HorizontalPodAutoscaler>;
    ingresses: Stored<networking.Ingress>;
    jobs: Stored<batch.Job>;
    leases: Stored<coordination.Lease>;
    namespaces: Stored<core.Namespace>;
    nodes: Stored<core.Node>;
    persistentvolumeclaims: Stored<core.PersistentVolumeClaim>;
    persistentvolumes: Stored<core.PersistentVolume>;
    pods: Stored<core.Pod>;
    replicasets: Stored<apps.ReplicaSet>;
    services: Stored<core.Service>;
    statefulsets: Stored<apps.StatefulSet>;
    storageclasses: Stored<storage.StorageClass>;
  }
  type Resource = keyof Objects;
  /** The resources that have pages of their own. All others share generic ones. */
  type Listed = Exclude<Resource, "controllerrevisions" | "endpointslices" | "leases" | "namespaces">;
  /** A kind of object. `id` names it in the page's address. The last three fields come from discovery. */
  interface Kind {
    id: string;
    resource: string;
    apiVersion: string;
    kind: string;
    title: string;
    clusterScoped?: boolean;
    verbs?: string[];
    shortNames?: string[];
    subresources?: string[];
  }
  /** An object of unknown shape. */
  type Json = Record<string, any>;
  /** An object with its row of the API server's table. */
  interface Row extends KubeObject {
    printed?: { columns: { name: string; priority?: number }[]; cells: unknown[] };
  }
  interface Named {
    name: string;
    namespace?: string;
    labels?: Record<string, string>;
  }
  type Pod = Objects["pods"];
  type KubeEvent = Objects["events"];
  type Workload = Objects["deployments" | "statefulsets" | "daemonsets" | "replicasets"];
  type ContainerStatus = core.ContainerStatus;
  type LabelSelector = meta.LabelSelector;
  type Condition = core.PodCondition;

  /** Narrows a collection. An empty namespace means all namespaces. */
  interface Scope {
    namespace?: string;
    labelSelector?: string;
    fieldSelector?: string;
  }

  /** CPU in cores and memory in bytes. */
  interface Usage {
    cpu: number;
    memory: number;
  }
  interface Sample extends Usage {
    time: number;
  }
  /** A NodeMetrics or a PodMetrics. */
  interface Metrics extends KubeObject {
    usage?: Record<string, string>;
    containers?: { usage: Record<string, string> }[];
  }

  type Tone = "good" | "busy" | "bad" | "neutral";
  interface Health {
    text: string;
    tone: Tone;
  }
  /**
   * A table cell. `order` replaces the text in sorting; `time` is shown as an age and `share` as a bar. `target` is
   * an object to link to if discovery knows its kind, and `content` is shown instead of the text.
   */
  interface Cell {
    text: string;
    tone?: Tone;
    href?: string;
    order?: number;
    time?: number;
    share?: number;
    target?: Named & { apiVersion?: string; kind?: string };
    content?: Content;
  }
  type Columns<T> = Record<string, (object: T) => Cell | string | number | undefined>;

  /** Data from the API. Both fields are unset while it loads, and both are set while it is stale. */
  interface Remote<T> {
    value?: T;
    error?: import("./api/client.js").ApiError;
  }
  /** Keeps a `Remote` up to date until the signal aborts. */
  interface Feed<T> {
    signal: AbortSignal;
    publish(value: T): void;
    fail(error: import("./api/client.js").ApiError): void;
    sleep(ms: number): Promise<void>;
  }

  interface Route {
    path: string[];
    query: Record<string, string>;
  }
  /** The input of every view. `now` is the server's time in milliseconds. */
  interface Context {
    cluster: import("./api/cluster.js").Cluster;
    route: Route;
    namespace: string;
    now: number;
    setQuery(changes: Record<string, string>): void;
    redraw(): void;
  }

  /** The bundles in `vendor/`. */
  interface Libraries {
    ansi: typeof import("../vendor/ansi.js");
    editor: typeof import("../vendor/editor.js");
    terminal: typeof import("../vendor/terminal.js");
  }
  /** What the editor's text is for: an edit of one object, or a manifest to apply. */
  interface Draft {
    load(): Promise<string>;
    review(text: string): Promise<Review>;
  }
  /** The outcome of a dry run: changes to apply, or conflicts and the ways to resolve them. */
  interface Review {
    changes: { title: string; note?: string; hunks: string[][] }[];
    warnings: string[];
    conflicts?: Record<string, string>[];
    choices?: Record<string, () => Promise<Review>>;
    /** Returns another review if this one is out of date. */
    apply?: () => Promise<Review | undefined>;
  }

  type Attributes = Record<
    string,
    string | number | boolean | undefined | Element | ((event: Event) => void)
  >;
  interface VirtualElement {
    tag: string;
    attributes: Attributes;
    children: (VirtualElement | string)[];
  }
  type Content = VirtualElement | string | false | undefined | Content[];
}
