// The status and explanation of pods in each state.

import assert from "node:assert/strict";
import { test } from "node:test";
import { diagnose } from "../../web/model/diagnosis.js";
import { podHealth } from "../../web/model/health.js";

const app = { name: "app", image: "app:1", resources: { limits: { memory: "8Mi" } } };
const pod = (status, spec, metadata) => ({
  metadata: { uid: "pod", ...metadata },
  spec: { nodeName: "n1", schedulerName: "custom", containers: [app], ...spec },
  status: { phase: "Pending", ...status },
});
const container = (state, more, phase = "Running") => ({
  phase,
  containerStatuses: [{ name: "app", state, ...more }],
});
const waiting = (reason, message) => container({ waiting: { reason, message } }, {}, "Pending");
const crashing = (terminated) =>
  container({ waiting: { reason: "CrashLoopBackOff" } }, { lastState: { terminated } });
const initializing = (state, restartPolicy) =>
  pod(
    { ...waiting("PodInitializing"), initContainerStatuses: [{ name: "setup", state, started: false }] },
    { initContainers: [{ name: "setup", restartPolicy }] },
  );
const warning = (reason, message, about) => ({
  type: "Warning",
  reason,
  message,
  involvedObject: { uid: "pod", fieldPath: "spec.containers{app}", ...about },
});
const running = { running: {} };
const ready = container(running, { ready: true });
const creating = waiting("ContainerCreating");
const unbound = { nodeName: undefined };
const full = {
  conditions: [{ type: "PodScheduled", reason: "Unschedulable", message: "1 Insufficient cpu." }],
};
const mount = warning("FailedMount", "no secret");

function check(name, pod, status, explanation, event) {
  test(name, () => {
    assert.equal(podHealth(pod).text, status);
    const findings = diagnose(pod, event ? [event] : []);
    assert.match(
      findings
        .flatMap(({ summary, evidence, advice }) => [summary, evidence, advice])
        .filter(Boolean)
        .join(" "),
      explanation,
    );
  });
}

check("ready", pod({ ...ready, conditions: [{ type: "Ready", status: "True" }] }), "Running", /^$/, mount);
check("completed", pod({ phase: "Succeeded" }), "Completed", /^$/);
check("no scheduler", pod({}, unbound), "Pending", /scheduler "custom"/);
check("gated", pod({}, { ...unbound, schedulingGates: [{ name: "quota" }] }), "Pending", /gates.*quota/);
check("no room", pod(full, unbound), "Unschedulable", /No node.*Insufficient cpu.*Lower/);
check("preempting", pod({ ...full, nominatedNodeName: "n2" }, unbound), "Unschedulable", /room on node n2/);
check("silent node", pod({}), "Pending", /n1 has not reported/);
check("volume", pod(creating), "ContainerCreating", /cannot be mounted. no secret/, mount);
check(
  "obsolete warning",
  pod({ ...creating, conditions: [{ type: "PodReadyToStartContainers", status: "True" }] }),
  "ContainerCreating",
  /containers.$/,
  mount,
);
check(
  "another pod's warning",
  pod(creating),
  "ContainerCreating",
  /containers.$/,
  warning("FailedMount", "x", { uid: "old" }),
);
check(
  "sandbox",
  pod(creating),
  "ContainerCreating",
  /network.*no IP/,
  warning("FailedCreatePodSandBox", "no IP"),
);
check(
  "image",
  pod(waiting("ImagePullBackOff")),
  "ImagePullBackOff",
  /app:1.*denied/,
  warning("Failed", "Failed to pull: denied"),
);
check(
  "configuration",
  pod(waiting("CreateContainerConfigError", "no key")),
  "CreateContainerConfigError",
  /no key/,
);
check("crash loop", pod(crashing({ exitCode: 3 })), "CrashLoopBackOff", /code 3.*restarted/);
check(
  "memory",
  pod(crashing({ exitCode: 137, reason: "OOMKilled" })),
  "CrashLoopBackOff",
  /out of memory.*8Mi/,
);
check(
  "liveness",
  pod(crashing({ exitCode: 137 })),
  "CrashLoopBackOff",
  /Liveness/,
  warning("Unhealthy", "Liveness probe failed"),
);
check(
  "readiness",
  pod(container(running)),
  "NotReady",
  /readiness probe.*500/,
  warning("Unhealthy", "Readiness probe failed: 500"),
);
check("init running", initializing(running), "PodInitializing", /^Init container setup has not finished.$/);
check(
  "init failed",
  initializing({ terminated: { exitCode: 2 } }),
  "Init:ExitCode:2",
  /setup exited with code 2/,
);
check(
  "init finished",
  initializing({ terminated: { exitCode: 0 } }),
  "PodInitializing",
  /^The node is preparing/,
);
check("sidecar starting", initializing(running, "Always"), "PodInitializing", /startup probe/);
check("readiness gate", pod(ready, { readinessGates: [{ conditionType: "lb" }] }), "NotReady", /gates.*lb/);
check("lost node", pod(ready), "NotReady", /node n1 is ready/);
check("evicted", pod({ phase: "Failed", reason: "Evicted", message: "disk" }), "Evicted", /evicted. disk/);
check("finalizer", pod(ready, {}, { deletionTimestamp: "now", finalizers: ["a/b"] }), "Terminating", /a\/b/);
