// The objects that the browser tests look at.

export const MARKUP = "<b id=markup>bold</b> &amp;";

/** Pods use the host's network, because Chromium aborts its requests when an interface appears. */
function podSpec(script, container) {
  return {
    hostNetwork: true,
    terminationGracePeriodSeconds: 0,
    containers: [
      {
        name: "app",
        image: "keelson.local/web:1",
        imagePullPolicy: "Never",
        command: ["sh", "-c", script],
        ...container,
      },
    ],
  };
}

export function object(apiVersion, kind, name, fields, metadata) {
  return { apiVersion, kind, metadata: { name, namespace: "shop", ...metadata }, ...fields };
}

export function workload(kind, app, fields, container) {
  const labels = { app };
  const template = {
    metadata: { labels },
    spec: podSpec("touch /tmp/log; exec tail -f /tmp/log", container),
  };
  return object(
    "apps/v1",
    kind,
    app,
    { spec: { selector: { matchLabels: labels }, template, ...fields } },
    { labels },
  );
}

function account(name, role, binding = "RoleBinding") {
  const group = "rbac.authorization.k8s.io";
  const grant = {
    roleRef: { apiGroup: group, kind: "ClusterRole", name: role },
    subjects: [{ kind: "ServiceAccount", name, namespace: "shop" }],
  };
  return [object("v1", "ServiceAccount", name), object(`${group}/v1`, binding, name, grant)];
}

/** A pod that no scheduler picks up, so that one node can have thousands. */
export function pendingPod(name, labels) {
  return object("v1", "Pod", name, { spec: { ...podSpec("true"), schedulerName: "none" } }, { labels });
}

export function eventAbout(involvedObject, message) {
  return object("v1", "Event", "note", { involvedObject, type: "Normal", reason: "Note", message });
}

const job = { template: { spec: { ...podSpec("echo 'no database'; exit 3"), restartPolicy: "Never" } } };
const storage = { storageClassName: "manual", accessModes: ["ReadWriteOnce"] };
const backend = { service: { name: "web", port: { number: 80 } } };

const open = { type: "object", "x-kubernetes-preserve-unknown-fields": true };

export function definition(kind, version = {}) {
  const plural = `${kind.toLowerCase()}s`;
  return object("apiextensions.k8s.io/v1", "CustomResourceDefinition", `${plural}.shop.test`, {
    spec: {
      group: "shop.test",
      scope: "Namespaced",
      names: { kind, plural },
      versions: [{ name: "v1", served: true, storage: true, schema: { openAPIV3Schema: open }, ...version }],
    },
  });
}

export const WIDGETS = definition("Widget", {
  subresources: { status: {} },
  additionalPrinterColumns: [
    { name: "Colour", type: "string", jsonPath: ".spec.colour" },
    { name: "Size", type: "integer", jsonPath: ".spec.size", priority: 1 },
  ],
  schema: {
    openAPIV3Schema: {
      type: "object",
      properties: { spec: { ...open, properties: { size: { type: "integer", maximum: 10 } } }, status: open },
    },
  },
});

export const SHOP = [
  WIDGETS,
  object("v1", "ConfigMap", "settings", { data: { banner: MARKUP } }),
  object(
    "v1",
    "Secret",
    "login",
    { stringData: { password: "swordfish" } },
    {
      annotations: { "kubectl.kubernetes.io/last-applied-configuration": "swordfish" },
    },
  ),
  ...account("admin", "cluster-admin", "ClusterRoleBinding"),
  ...account("developer", "edit"),
  ...account("viewer", "view"),
  workload("Deployment", "web", { replicas: 2 }),
  workload("Deployment", "worker", { replicas: 0 }),
  workload("StatefulSet", "database", { replicas: 1 }),
  workload("DaemonSet", "agent", {}, { image: "keelson.local/missing:1" }),
  object("v1", "Pod", "migrate", job.template),
  object("v1", "Pod", "analytics", { spec: podSpec("true", { resources: { requests: { cpu: "4000" } } }) }),
  object("batch/v1", "Job", "import", { spec: { ...job, suspend: true } }),
  object("batch/v1", "CronJob", "backup", {
    spec: { schedule: "0 3 * * *", suspend: true, jobTemplate: { spec: job } },
  }),
  object("autoscaling/v2", "HorizontalPodAutoscaler", "database", {
    spec: {
      maxReplicas: 1,
      scaleTargetRef: { apiVersion: "apps/v1", kind: "StatefulSet", name: "database" },
    },
  }),
  object("v1", "Service", "web", { spec: { selector: { app: "web" }, ports: [{ port: 80 }] } }),
  object("networking.k8s.io/v1", "Ingress", "web", {
    spec: {
      rules: [{ host: "shop.test", http: { paths: [{ path: "/cart", pathType: "Prefix", backend }] } }],
    },
  }),
  object("storage.k8s.io/v1", "StorageClass", "manual", { provisioner: "kubernetes.io/no-provisioner" }),
  object("v1", "PersistentVolume", "disk", {
    spec: { ...storage, capacity: { storage: "1Gi" }, hostPath: { path: "/run/disk" } },
  }),
  object("v1", "PersistentVolumeClaim", "data", {
    spec: { ...storage, resources: { requests: { storage: "1Gi" } } },
  }),
];
