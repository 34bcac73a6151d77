// The event chain of a Deployment.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PODS_MAX, revisions, timeline } from "../../web/model/timeline.js";

const at = (seconds) => new Date(seconds * 1000).toISOString();
const object = (name, owner, revision) => ({
  metadata: {
    name,
    uid: name,
    creationTimestamp: at(1),
    ownerReferences: [{ uid: owner }],
    annotations: { "deployment.kubernetes.io/revision": revision },
  },
  spec: {},
  status: {},
});
const since = (type, seconds) => ({ type, status: "True", lastTransitionTime: at(seconds) });
const readyPod = (name) => ({
  ...object(name, "web-1"),
  status: { conditions: [since("Ready", 3), since("PodScheduled", 1)] },
});
const event = (uid, reason, seconds, message) => ({
  involvedObject: { uid },
  reason,
  eventTime: at(seconds),
  message,
});
const progress = {
  type: "Progressing",
  reason: "NewReplicaSetAvailable",
  message: 'ReplicaSet "web-1" has successfully progressed.',
  lastUpdateTime: at(3),
};
const deployment = { ...object("web"), status: { conditions: [progress] } };
const first = object("web-1", "web", "1");
const summary = ({ steps }) => steps.map(({ lane, reason }) => `${lane.object.metadata.name} ${reason}`);

test("orders steps within a second by cause", () => {
  const events = [
    event("pod", "Started", 1),
    event("pod", "Scheduled", 1.7),
    event("web-1", "SuccessfulCreate", 1),
    event("web", "ScalingReplicaSet", 1, "Scaled up replica set web-1 from 0 to 1"),
  ];
  const chain = timeline(deployment, first, [readyPod("pod")], events);
  assert.deepEqual(summary(chain), [
    "web New",
    "web ScalingReplicaSet",
    "web-1 New",
    "web-1 SuccessfulCreate",
    "pod New",
    "pod Scheduled",
    "pod Started",
    "pod Ready",
    "web RolledOut",
  ]);
  assert.deepEqual(chain.times, [1000, 3000]);
});

test("uses timestamps once events have expired", () => {
  assert.deepEqual(summary(timeline(deployment, first, [readyPod("pod")], [])), [
    "web New",
    "web-1 New",
    "pod New",
    "pod Scheduled",
    "pod Ready",
    "web RolledOut",
  ]);
});

test("leaves out the pods and events of other revisions", () => {
  const events = [event("web", "ScalingReplicaSet", 1, "Scaled up replica set web-22 from 0 to 1")];
  assert.deepEqual(summary(timeline(deployment, object("web-2", "web", "2"), [readyPod("pod")], events)), [
    "web-2 New",
  ]);
});

test("keeps the unready among many pods", () => {
  const pods = [
    ...Array.from({ length: 20 }, (_, index) => readyPod(`pod-${index}`)),
    object("stuck", "web-1"),
  ];
  const { lanes, podCount } = timeline(deployment, first, pods, []);
  assert.deepEqual([lanes.length, lanes[2].object.metadata.name, podCount], [2 + PODS_MAX, "stuck", 21]);
});

test("sorts its own revisions by number", () => {
  const [ninth, tenth] = [object("a", "web", "9"), object("b", "web", "10")];
  assert.deepEqual(revisions(deployment, [ninth, object("c", "other", "11"), tenth]), [tenth, ninth]);
});
