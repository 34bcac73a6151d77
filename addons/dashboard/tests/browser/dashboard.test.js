// The dashboard in Chromium, as an administrator and as users limited to one namespace.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { checkViewerIsRefused, testChanges, testChangesAtLength } from "./changes.js";
import { eventAbout, MARKUP, pendingPod, SHOP } from "./fixtures.js";
import { button, confirm, create, Harness, kubectl, region, screenshot, see, visit } from "./harness.js";
import { testNetworkChanges, testTools } from "./tools.js";

const FLEET_PODS = Number(process.env.FLEET_PODS);
const harness = new Harness();

before(async () => {
  await kubectl("create namespace shop");
  await kubectl("wait --for=create serviceaccount/default --timeout=90s");
  await create(SHOP);
  await harness.start();
  await kubectl("rollout status deployment/web --timeout=120s");
  await kubectl("rollout status statefulset/database --timeout=120s");
});
after(() => harness.stop());

test("shows cluster health and every kind of object", async (t) => {
  const page = await harness.signIn(t, "admin", "");
  for (const name of ["API server", "Store", "Scheduler", "Controller manager"])
    await see(page, new RegExp(`^${name}.*Healthy$`), "li");
  for (const [title, name, detail] of [
    ["Nodes", "", "containerd"],
    ["Pods", "database-0", "StatefulSet/database"],
    ["Deployments", "web", "RollingUpdate"],
    ["StatefulSets", "database", "database-0"],
    ["DaemonSets", "agent", "ErrImageNeverPull"],
    ["ReplicaSets", "web-", "Deployment/web"],
    ["Jobs", "import", "No pods"],
    ["CronJobs", "backup", "0 3 * * *"],
    ["Autoscalers", "database", "Maximum"],
    ["Services", "web", /Ready\s*web-/],
    ["Ingresses", "web", "/cart"],
    ["Claims", "data", "Bound"],
    ["Volumes", "disk", "Retain"],
    ["Storage classes", "manual", "no-provisioner"],
  ]) {
    await page.locator(".sidebar").getByText(title, { exact: true }).press("Enter");
    await see(page, title, "h1");
    await page.locator("[data-column=Name] a", { hasText: name }).first().press("Enter");
    await see(page, detail, "main:has(.tabs)");
  }
  await visit(page, "jobs?namespace=default", "No Jobs in namespace default");
  await visit(page, "pods/shop/absent", "This Pod does not exist");
  await visit(page, "pods?namespace=..", "Invalid namespace");
  await visit(page, "unknown", "Page not found");
});

test("explains pods that are not running and draws a rollout", async (t) => {
  const page = await harness.signIn(t, "admin", "");
  await see(page, "cannot get the image keelson.local/missing:1");
  await visit(page, "pods/shop/analytics", /No node can run the pod.*Insufficient cpu/, region("Diagnosis"));
  await screenshot(page, "diagnosis");
  await visit(page, "pods/shop/migrate", "exited with code 3", region("Diagnosis"));
  await page.getByText("Read the log of app").click();
  await see(page, "no database", ".log");

  await visit(page, "deployments/shop/web?tab=timeline", "ScalingReplicaSet", "[data-kind=Deployment]");
  await see(page, "SuccessfulCreate", "[data-kind=ReplicaSet]");
  for (const step of ["Scheduled", "Started", "Ready"]) await see(page, step, "[data-kind=Pod]");
  await page.getByLabel("Theme").selectOption("dark");
  await screenshot(page, "timeline");
  await page.getByLabel("Theme").selectOption("system");
});

test("follows logs and YAML, and shows markup as text", async (t) => {
  const page = await harness.signIn(t, "admin", "pods/shop/database-0?tab=logs");
  await see(page, "The log is empty");
  await kubectl("exec -i database-0 -- tee -a /tmp/log", `${MARKUP}\n`);
  await see(page, MARKUP, ".log");
  await screenshot(page, "logs");
  await visit(page, "pods/shop/database-0?tab=yaml", "kind: Pod");
  await kubectl("annotate pod database-0 note=<i>new</i>");
  await see(page, "<i>new</i>");
  assert.doesNotMatch(await page.locator(".yaml").textContent(), /managedFields/);
  await page.getByLabel("Show managed fields").check();
  await see(page, "managedFields");
  await visit(page, "pods/shop/database-0?tab=events", "Scheduled", "td");
  await create([eventAbout({ kind: "Pod", namespace: "shop", name: MARKUP }, MARKUP)]);
  await visit(page, "events?filter=note", MARKUP, "[data-column=Message]");
  await page.getByRole("link", { name: MARKUP }).click();
  await see(page, MARKUP, "h1");
});

test("scales, restarts and cordons only after confirmation", async (t) => {
  const page = await harness.signIn(t, "admin", "deployments/shop/worker");
  await see(page, "worker", "h1");
  await button(page, "Restart").click();
  await confirm(page, "Cancel");
  assert.equal(await kubectl("get deployment worker -o jsonpath={.spec.template.metadata.annotations}"), "");
  await button(page, "Restart").click();
  await confirm(page, "Restart");
  assert.match(
    await kubectl("get deployment worker -o jsonpath={.spec.template.metadata.annotations}"),
    /restartedAt/,
  );
  await button(page, "Scale").click();
  await page.getByLabel("Replicas").fill("1");
  await screenshot(page, "confirmation");
  await confirm(page, "Scale");
  await see(page, "1/1", region("Details"));

  await button(page, "Restart").click();
  await kubectl("delete deployment worker");
  await create(SHOP.filter(({ metadata }) => metadata.name === "worker"));
  await button(page.locator("dialog"), "Restart").click();
  await see(page, /uid/i, "dialog [role=alert]");
  await confirm(page, "Cancel");

  const node = await kubectl("get nodes -o jsonpath={.items[0].metadata.name}");
  await page.goto(`/#/nodes/${node}`);
  for (const [label, unschedulable] of [
    ["Cordon", "true"],
    ["Uncordon", ""],
  ]) {
    await button(page, label).click();
    await confirm(page, label);
    assert.equal(await kubectl(`get node ${node} -o jsonpath={.spec.unschedulable}`), unschedulable);
  }
});

testChanges(harness);
testTools(harness);
if (process.env.LONG) testChangesAtLength(harness);

test("limits a user to their namespace and role", async (t) => {
  const page = await harness.signIn(t, "viewer", "");
  assert.equal(await page.locator("input#namespace").inputValue(), "shop");
  await see(page, /Nodes.*No access/, ".tile");
  await see(page, /Scheduler.*No access/, "li");
  await see(page, "shop/migrate");
  await screenshot(page, "limited");
  await visit(page, "nodes", /You do not have access.*shop:viewer/);
  await checkViewerIsRefused(page);
  await page.locator("#namespace").fill("kube-system");
  await page.keyboard.press("Enter");
  await see(page, /You do not have access.*kube-system/);

  await page.reload();
  await button(page, "Sign out").click();
  await page.getByLabel("Bearer token").fill("wrong");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  await page.keyboard.press("Enter");
  await see(page, "The cluster did not accept this token");
  await screenshot(page, "sign-in");
});

test("reports an outage, catches up, and signs out when the token is rejected", async (t) => {
  const page = await harness.signIn(t, "developer", "pods");
  await see(page, "database-0");
  harness.setConnected(false);
  await see(page, "This page may be out of date", "[role=alert]");
  await see(page, "database-0");
  await screenshot(page, "disconnected");
  await create([pendingPod("late")]);
  harness.setConnected(true);
  await see(page, "late", "td");
  await see(page, "Live", region("Connection"));
  await kubectl("delete pod late");
  await page.getByRole("link", { name: "late" }).waitFor({ state: "detached" });

  // The API server caches valid tokens for a while, so the rejection is simulated.
  await page.route("**/kubernetes/**", (route) => route.fulfill({ status: 401 }));
  harness.setConnected(false);
  await see(page, "Your token has expired");
});

test("graphs usage, and says when there are no metrics", async (t) => {
  const page = await harness.signIn(t, "admin", "");
  await see(page, /iB.*% of allocatable/, region("Memory"));
  await screenshot(page, "overview");
  await visit(page, "nodes", "iB", "[data-column=Memory]");
  await visit(page, "deployments/shop/web", /iB.*peak/, region("Memory"));
  // The page gets the history that was recorded before it asked.
  const history = async () =>
    JSON.parse(await kubectl("get --raw /apis/metrics.k8s.io/v1beta1/nodes?history=true"));
  for (let tries = 0; tries < 120 && (await history()).samples.length === 0; tries++) await setTimeout(1000);
  const recorded = page.waitForResponse(/v1beta1\/nodes\?.*history=true/);
  await page.goto(`/#/nodes/${await kubectl("get nodes -o jsonpath={.items[0].metadata.name}")}`);
  assert((await (await recorded).json()).samples.length > 0);
  await page
    .locator(`${region("Memory")} .point`)
    .nth(1)
    .waitFor({ state: "attached" });
  await screenshot(page, "node");
  for (const [status, path, text] of [
    [404, "", "No metrics"],
    [503, "pods/shop/database-0", "Metrics are unavailable"],
  ]) {
    await page.route("**/metrics.k8s.io/**", (route) => route.fulfill({ status }));
    await visit(page, path, text, region("Usage"));
  }
});

test(`lists ${FLEET_PODS} pods`, async (t) => {
  const pods = Array.from({ length: FLEET_PODS }, (_, index) =>
    pendingPod(`fleet-${index + 1}`, { app: "fleet" }),
  );
  const total = new RegExp(`^${FLEET_PODS.toLocaleString("en-US")} of`);
  await t.test("while they are created", async (t) => {
    const page = await harness.signIn(t, "admin", "pods?filter=app%3Dfleet");
    await see(page, "Nothing matches the filter");
    await create(pods);
    await see(page, total, ".total");
  });
  for (const user of ["admin", "developer"]) {
    await t.test(`as ${user}, with the keyboard`, async (t) => {
      const page = await harness.signIn(t, user, "jobs");
      await see(page, "Jobs", "h1");
      const timed = async (name, step) => {
        const start = performance.now();
        await step();
        t.diagnostic(`${name}: ${Math.round(performance.now() - start)} ms`);
      };
      await timed("load", () => page.keyboard.type("gp").then(() => see(page, "fleet-1", "td")));
      await screenshot(page, `pods-${user}`);
      await page.keyboard.press("/");
      await timed("filter", () =>
        page.keyboard.insertText("app=fleet").then(() => see(page, total, ".total")),
      );
      assert.equal(await page.locator("tbody tr").count(), 50);
      await button(page, "Next").press("Enter");
      await see(page, "fleet-51", "tbody tr:first-child");
      await timed("sort", () =>
        button(page, "Name")
          .press("Enter")
          .then(() => see(page, `fleet-${FLEET_PODS}`, "tbody tr:first-child")),
      );
      await page.keyboard.type("jjk\n");
      await see(page, `fleet-${FLEET_PODS}`, "h1");
      await page.goBack();
      await see(page, total, ".total");
      await page.keyboard.type("go");
      await see(page, /\d more/, region("Pods that need attention"));
      await page.keyboard.press("?");
      await see(page, "Keyboard shortcuts", "dialog");
      await confirm(page, "Close");
    });
  }
});

testNetworkChanges(harness);
