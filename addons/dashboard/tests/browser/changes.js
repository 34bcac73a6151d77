// Tests that change the cluster through the page: editing, applying, deleting, rolling back and draining.

import assert from "node:assert/strict";
import { test } from "node:test";
import { definition, MARKUP, object, pendingPod } from "./fixtures.js";
import { button, confirm, create, kubeadm, kubectl, region, screenshot, see, visit } from "./harness.js";

const GEAR = `
apiVersion: shop.test/v1
kind: Widget
metadata: {name: gear, annotations: {note: "${MARKUP}"}}
spec: {colour: "${MARKUP}", size: 1, serial: 9007199254740993, answer: "no"}
`;

async function write(page, text) {
  await page.getByRole("textbox", { name: "YAML" }).press("Control+a");
  await page.keyboard.insertText(text);
}

/** Replaces text in the editor, and asks for a review. */
async function edit(page, from, to) {
  await see(page, from, ".cm-line");
  await write(page, (await page.locator(".cm-line").allTextContents()).join("\n").replace(from, to));
  await button(page, "Review changes").click();
}

const patchGear = (fields, ...options) =>
  kubectl(["patch", "widget", "gear", "--type=merge", "-p", JSON.stringify(fields), ...options]);

async function editCustomResource(t, harness) {
  await kubectl("wait --for=condition=Established crd/widgets.shop.test --timeout=90s");
  await kubectl("create --validate=false -f -", GEAR);
  const page = await harness.signIn(t, "admin", "kinds?filter=shop.test");
  await page.locator("main").getByRole("link", { name: "Widgets" }).click();
  await see(page, MARKUP, "[data-column=Colour]");
  await page.getByLabel("Wide").check();
  await see(page, "1", "[data-column=Size]");
  await page.getByRole("link", { name: "gear" }).click();
  await see(page, MARKUP, region("Annotations"));
  await see(page, "9007199254740993", region("Fields"));
  // These have the shapes of the page's own elements and links.
  const message = { tag: "b", attributes: { id: "markup" }, children: ["bold"] };
  const conditions = [{ type: MARKUP, message, reason: { text: "link", href: "#/markup" } }, null];
  await patchGear({ status: { conditions } }, "--subresource=status");
  await see(page, /"tag":"b"/, region("Conditions"));
  assert.equal(await page.locator('#markup, [href*="markup"]').count(), 0);
  await screenshot(page, "custom-resource");

  await button(page, "Edit").click();
  await edit(page, "size: 1", "size: 11");
  await see(page, /spec.size.*less than or equal to 10/, "dialog [role=alert]");
  await page.keyboard.press("Escape");
  await screenshot(page, "editor");
  await patchGear({ metadata: { labels: { team: "a" } }, spec: { size: 3 } });
  await edit(page, "size: 11", "size: 2");
  await see(page, /spec.size\s*2\s*3/, ".conflicts");
  await screenshot(page, "conflict");
  await button(page, "Keep yours").click();
  await see(page, "size: 3", ".diff del");
  assert.equal(await kubectl("get widget gear -o jsonpath={.spec.size}"), "3");
  await patchGear({ spec: { colour: "red" } });
  await button(page, "Save").click();
  await button(page, "Keep yours").click();
  await see(page, "colour: red", ".diff");
  await screenshot(page, "diff");
  await patchGear({ status: { conditions: [] } }, "--subresource=status");
  await confirm(page, "Save");
  assert.equal(
    await kubectl("get widget gear -o jsonpath={.spec}{.metadata.labels}"),
    '{"answer":"no","colour":"red","serial":9007199254740993,"size":2}{"team":"a"}',
  );
  await see(page, /Colour\s*red/, region("Details"));
}

async function applyAndDelete(t, harness) {
  const page = await harness.signIn(t, "admin", "configmaps?namespace=shop");
  await button(page, "Apply YAML").click();
  await write(page, "kind: ConfigMap\nkind: again\n");
  await button(page, "Review changes").click();
  await see(page, "Line 2", "dialog [role=alert]");
  const manifest = [
    object("shop.test/v1", "Gadget", "first", {}, { namespace: "lab" }),
    definition("Gadget"),
    object("v1", "Namespace", "lab"),
    object("v1", "ConfigMap", "settings", { data: { banner: "plain" } }, { namespace: undefined }),
    object("v1", "Secret", "login", { stringData: { user: "marlin" } }),
  ];
  await write(page, manifest.map((item) => JSON.stringify(item)).join("\n---\n"));
  await button(page, "Review changes").click();
  await see(page, /ConfigMap shop\/settings.*data.banner.*kubectl/, ".conflicts");
  await button(page, "Take over the fields").click();
  await see(page, MARKUP, ".diff del");
  await see(page, "user: (hidden new value)", ".diff ins");
  assert.doesNotMatch(await page.locator(".review").textContent(), /swordfish|c3dvcmRmaXNo|bWFybGlu/);
  assert.equal(await kubectl("get namespace lab --ignore-not-found"), "");
  await screenshot(page, "apply");
  await confirm(page, "Save");
  assert.equal(await kubectl("get configmap settings -o jsonpath={.data.banner}"), "plain");

  await visit(page, "gadgets.shop.test/lab/first", "first", "h1");
  await button(page, "Delete").click();
  await confirm(page, "Delete");
  await see(page, "No Gadgets");
  await visit(page, "namespaces/lab", "Active", region("Details"));
  await button(page, "Delete").click();
  await page.getByLabel("Type lab to confirm").fill("shop");
  await page.keyboard.press("Enter");
  await see(page, "The name does not match", "dialog");
  assert.equal(await kubectl("get namespace lab -o jsonpath={.status.phase}"), "Active");
  await page.getByLabel("Type lab to confirm").fill("lab");
  await screenshot(page, "delete");
  await confirm(page, "Delete");
  assert.doesNotMatch(await kubectl("get namespace lab --ignore-not-found"), /Active/);
}

async function rollBack(t, harness) {
  const page = await harness.signIn(t, "admin", "deployments");
  for (const workload of ["deployments/worker", "daemonsets/agent"]) {
    const template = () => kubectl(`get ${workload} -o jsonpath={.spec.template}`);
    const original = await template();
    await visit(page, `${workload.replace("/", "/shop/")}?tab=history`, "Revision 1", region("Revisions"));
    await kubectl(`set env ${workload} MODE=<b>new</b>`);
    await see(page, "value: <b>new</b>", ".diff del");
    await screenshot(page, "history");
    await button(page, "Roll back").click();
    await confirm(page, "Roll back");
    await see(page, /Revision 3.*Current/, "tr");
    assert.equal(await template(), original);
  }
}

/** Drains a node that no kubelet serves, so that the test's other pods stay. */
async function drainNode(t, harness) {
  const onSpare = (name, labels) => {
    const pod = pendingPod(name, labels);
    return { ...pod, spec: { ...pod.spec, nodeName: "spare" } };
  };
  const budget = { spec: { minAvailable: 1, selector: { matchLabels: { app: "guarded" } } } };
  await create([
    object("v1", "Node", "spare", { spec: { taints: [{ key: "spare", effect: "NoSchedule" }] } }),
    object("policy/v1", "PodDisruptionBudget", "guarded", budget),
    onSpare("free"),
    onSpare("guarded", { app: "guarded" }),
  ]);
  await kubectl('patch pod guarded --subresource=status --type=merge -p {"status":{"phase":"Running"}}');
  const page = await harness.signIn(t, "admin", "nodes/spare");
  await button(page, "Drain").click();
  const dialog = page.locator("dialog");
  await see(page, /shop\/free.*no controller/, "dialog tr");
  assert(await button(dialog, "Drain").isDisabled());
  await page.getByLabel("Delete pods without a controller").check();
  await button(dialog, "Drain").click();
  await see(page, /shop\/guarded.*disruption budget/, "dialog tr");
  await see(page, "Pods left: 1", "dialog");
  await screenshot(page, "drain");
  await kubectl("delete poddisruptionbudget guarded");
  await see(page, "The node is drained", "dialog");
  await confirm(page, "Close");
  assert.equal(await kubectl("get node spare -o jsonpath={.spec.unschedulable}"), "true");
  await kubectl("delete node spare");
}

async function useOtherActions(t, harness) {
  const page = await harness.signIn(t, "admin", "pods?namespace=shop&wide=1");
  await see(page, "Nominated Node", "th");
  await visit(page, "cs", "scheduler", "td");
  for (const [path, label, field, value] of [
    ["deployments/shop/worker", "Pause", "deployment/worker -o jsonpath={.spec.paused}", "true"],
    ["cronjobs/shop/backup", "Resume", "cronjob/backup -o jsonpath={.spec.suspend}", "false"],
    ["cronjobs/shop/backup", "Run now", "jobs -o jsonpath={..ownerReferences[0].name}", "backup"],
  ]) {
    await visit(page, path, path.split("/")[2], "h1");
    await button(page, label).click();
    await confirm(page, label);
    assert.equal(await kubectl(`get ${field}`), value);
  }
  await button(page, "Apply YAML").click();
  const buffer = Buffer.from("\ufeffapiVersion: v1\r\nkind: ConfigMap\r\nmetadata: {name: a}\r\ndta: {}\r\n");
  await page.getByLabel("Open a file").setInputFiles({ name: "a.yaml", mimeType: "text/yaml", buffer });
  await see(page, "dta", ".cm-line");
  await button(page, "Review changes").click();
  await see(page, /ConfigMap default\/a:.*dta/, "dialog [role=alert]");
  await button(page, "Cancel").click();
  await confirm(page, "Discard");
}

async function signInFromKubeadm(t, harness) {
  const { url, token, expires } = JSON.parse(
    await kubeadm("dashboard --role edit -n shop --duration 10m -o json"),
  );
  assert.equal(url, "https://127.0.0.1:10443");
  assert(Date.parse(expires) <= Date.now() + 600_000);
  const page = await harness.signIn(t, "kubeadm", "deployments", token);
  await page.getByRole("link", { name: "web", exact: true }).click();
  await button(page, "Edit").waitFor();
  await visit(page, "deployments?namespace=default", "You do not have access");
  await assert.rejects(kubeadm("dashboard --role absent"), /there is no ClusterRole "absent"/);
  await assert.rejects(kubeadm("dashboard --role view#1"), /there is no ClusterRole "view#1"/);
  await kubeadm("dashboard --revoke");
  await see(page, "Your token has expired or was revoked");
  assert.equal(await kubectl("get serviceaccounts,rolebindings -A -l keelson.io/dashboard-sign-in"), "");
}

export function testChanges(harness) {
  test("edits a custom resource and resolves conflicts", (t) => editCustomResource(t, harness));
  test("rolls back a Deployment and a DaemonSet", (t) => rollBack(t, harness));
}

export function testChangesAtLength(harness) {
  test("applies a manifest after a dry run, and deletes objects", (t) => applyAndDelete(t, harness));
  test("drains a node as disruption budgets allow", (t) => drainNode(t, harness));
  test("pauses, resumes and runs workloads, and opens a file", (t) => useOtherActions(t, harness));
  test("accepts a sign-in from kubeadm", (t) => signInFromKubeadm(t, harness));
}

/** A viewer is offered no change, and the API server refuses those that the page did not offer. */
export async function checkViewerIsRefused(page) {
  await visit(page, "deployments/shop/web?tab=history", "Current", region("Revisions"));
  await see(page, "Logs", ".tabs");
  await page.locator(".sidebar").getByText("Secrets").waitFor({ state: "detached" });
  assert.deepEqual(await page.locator("main button, header button:visible").allInnerTexts(), [
    "Search\nCtrl K",
    "Sign out",
  ]);
  await screenshot(page, "viewer");
  await visit(page, "pods/shop/database-0?tab=terminal", "Your role does not allow you to run commands");
  await visit(page, "secrets", /You do not have access.*shop:viewer/);
  const codes = await page.evaluate(async () => {
    const headers = { Authorization: `Bearer ${sessionStorage.getItem("keelson-token")}` };
    const requests = [
      ["DELETE", "api/v1/namespaces/shop/configmaps/settings"],
      ["PUT", "apis/shop.test/v1/namespaces/shop/widgets/gear"],
      ["PATCH", "apis/apps/v1/namespaces/shop/deployments/web"],
      ["GET", "api/v1/namespaces/shop/pods/database-0/exec?command=sh&stdout=true"],
      ["GET", "apis/metrics.k8s.io/v1beta1/pods?history=true"],
      ["GET", "apis/metrics.k8s.io/v1beta1/nodes?history=true"],
    ];
    return Promise.all(
      requests.map(async ([method, path]) => (await fetch(`kubernetes/${path}`, { method, headers })).status),
    );
  });
  assert.deepEqual(codes, Array(6).fill(403));
  await visit(page, "deployments", "web", "td");
}
