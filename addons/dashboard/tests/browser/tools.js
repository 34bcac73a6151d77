// Tests of the terminal, logs, Secrets, search and the phone layout, and of the page while addresses change.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFile, writeFile } from "node:fs/promises";
import { test } from "node:test";
import { MARKUP, object, workload } from "./fixtures.js";
import { button, confirm, create, kubectl, region, screenshot, see, visit } from "./harness.js";

const colourOf = (locator) => locator.evaluate((element) => globalThis.getComputedStyle(element).color);

async function useTerminal(t, harness) {
  const page = await harness.signIn(t, "admin", "pods/shop/database-0");
  const opened = page.waitForEvent("websocket");
  await page.getByRole("link", { name: "Terminal" }).click();
  const token = await page.evaluate(() => sessionStorage.getItem("keelson-token"));
  assert(!(await opened).url().includes(token.slice(0, 20)));
  await see(page, "Connected", region("Session"));
  const run = async (command) => {
    await page.locator(".screen").click();
    await page.keyboard.insertText(command);
    await page.keyboard.press("Enter");
  };
  await run(`X=$((6*7)); printf '\\033[38;2;250;160;10msum %s\\033[0m <b id=markup>%s\\n' $X $X`);
  await see(page, "sum 42 <b id=markup>42", ".xterm-rows > div");
  // The runtime applies the window's size some time after the shell starts.
  await run(`until stty size | grep ' 1..$'; do sleep 1; done`);
  await see(page, /^\d\d 1\d\d\s*$/, ".xterm-rows > div");
  assert.equal(await colourOf(page.locator(".xterm-rows span", { hasText: "sum 42" })), "rgb(250, 160, 10)");
  await screenshot(page, "terminal");
  await page.getByRole("link", { name: "Summary" }).click();
  await see(page, "Containers");
  await page.getByRole("link", { name: "Terminal" }).click();
  await run("exit $X");
  await see(page, "The command exited with code 42");
  await page.getByLabel("Command").fill("absent");
  await button(page, "New session").click();
  await see(page, /absent.*not found/, "main [role=alert]");
}

async function readWorkloadLogs(t, harness) {
  const page = await harness.signIn(t, "admin", "deployments/shop/web?tab=logs");
  const pods = (await kubectl("get pods -l app=web -o jsonpath={.items[*].metadata.name}")).split(" ");
  await kubectl(
    `exec -i ${pods[0]} -- tee -a /tmp/log`,
    `\x1b[32mpaid\x1b[0m order 1 ${MARKUP}\nERROR order 2\n`,
  );
  await see(page, `${pods[0]} paid order 1 ${MARKUP}`, ".log div");
  await kubectl(`exec -i ${pods[1]} -- tee -a /tmp/log`, "shipped order 1\nidle\n");
  await see(page, `${pods[1]} idle`, ".log div");
  const [green, plain] = await Promise.all(
    ["paid", "order 1"].map((hasText) => colourOf(page.locator(".ansi", { hasText }))),
  );
  assert.notEqual(green, plain);
  await page.getByLabel("Search lines").fill("ORDER !paid");
  await see(page, "2 of 4 lines");
  assert.deepEqual(await page.locator(".log div").allTextContents(), [
    `${pods[0]} ERROR order 2`,
    `${pods[1]} shipped order 1`,
  ]);
  assert.deepEqual(await page.locator(".log mark").allTextContents(), ["order", "order"]);
  const download = page.waitForEvent("download");
  await button(page, "Download").click();
  assert.match(
    await readFile(await (await download).path(), "utf8"),
    /^\S+ \S+ ERROR order 2\n.*shipped order 1\n$/,
  );
  await page.getByLabel("Search lines").fill("order");
  await screenshot(page, "workload-logs");
}

async function findSecret(t, harness) {
  const page = await harness.signIn(t, "admin", "configmaps");
  await see(page, "settings", "td");
  await page.keyboard.press("Control+k");
  await page.keyboard.type("database");
  for (const kind of ["StatefulSet", "Pod", "HorizontalPodAutoscaler"]) await see(page, kind, ".hits a");
  await screenshot(page, "search");
  await page.locator("dialog input").fill("secret login");
  await see(page, "login", ".hits [aria-current]");
  await page.keyboard.press("Enter");
  for (const [tab, value] of [
    ["Summary", "swordfish"],
    ["YAML", "c3dvcmRmaXNo"],
  ]) {
    await page.getByRole("link", { name: tab }).click();
    await see(page, tab, ".tabs [aria-current]");
    await see(page, "The values are hidden");
    assert.doesNotMatch(await page.content(), /swordfish|c3dvcmRmaXNo/);
    await button(page, "Reveal").click();
    await see(page, value, "pre");
    await screenshot(page, `secret-${tab}`);
  }
}

async function usePhone(t, harness) {
  const namespace = "a-namespace-with-a-name-that-is-as-long-as-kubernetes-allows-it";
  await create([object("v1", "Namespace", namespace)]);
  const page = await harness.signIn(t, "admin", "");
  await page.setViewportSize({ width: 390, height: 844 });
  await see(page, namespace, "#namespace");
  await screenshot(page, "phone-overview");
  await button(page, "Menu").click();
  await screenshot(page, "phone-menu");
  await page.locator(".sidebar").getByText("Pods").click();
  for (const [path, text, selector] of [
    ["pods", "Running", "[data-column=Status]"],
    [`namespaces/${namespace}`, "Active", region("Details")],
    ["deployments/shop/web?tab=logs", "Following", ".badge"],
    ["pods/shop/database-0?tab=terminal", "Ctrl+C", "button"],
    ["deployments/shop/web", "Delete", "button"],
  ]) {
    await visit(page, path, text, selector);
    const { x, width } = await page.locator(selector, { hasText: text }).first().boundingBox();
    const widths = await page.locator("html, main").evaluateAll((all) => all.map((one) => one.scrollWidth));
    assert(Math.max(x + width, ...widths) <= 390, `${path} is wider than the screen`);
    await screenshot(page, `phone-${path.replace(/\W+/g, "-").slice(0, 40)}`);
  }
  await button(page, "Edit").click();
  await see(page, "kind: Deployment", ".cm-line");
  await screenshot(page, "phone-editor");
  await confirm(page, "Cancel");
}

async function loadAfterFailures(t, harness) {
  const page = await harness.signIn(t, "admin", "pods/shop/database-0?tab=terminal");
  for (const file of ["views/list.js", "styles/base.css", "vendor/terminal.js"]) {
    await page.route(`**/${file}`, (route) => route.abort(), { times: 1 });
    await page.reload({ waitUntil: "commit" });
    await see(page, "Connected", region("Session"));
    assert.equal(await colourOf(page.locator("h1")), "rgb(26, 35, 48)");
  }
}

export function testTools(harness) {
  test("runs commands in a terminal", (t) => useTerminal(t, harness));
  test("merges, colours and searches the logs of a workload", (t) => readWorkloadLogs(t, harness));
  test("searches all kinds, and hides a Secret's values until asked", (t) => findSecret(t, harness));
  if (!process.env.LONG) return;
  test("fits a phone", (t) => usePhone(t, harness));
  test("loads although requests for its files are aborted", (t) => loadAfterFailures(t, harness));
}

/** It leaves IPv6 on, so it must run last. */
export function testNetworkChanges(harness) {
  test("stays connected while pods come and go", async (t) => {
    const page = await harness.signIn(t, "admin", "pods?namespace=shop&filter=app%3Dchurn");
    await see(page, "Nothing matches the filter");
    await see(page, "Live", region("Connection"));
    const disconnections = await page.evaluateHandle(() => {
      const seen = [];
      const shell = globalThis.document.querySelector(".shell");
      new globalThis.MutationObserver(() => seen.push(Date.now())).observe(shell, {
        attributeFilter: ["data-stale"],
      });
      return seen;
    });
    const { template } = workload("Deployment", "churn").spec;
    const aborted = page.waitForEvent("requestfailed", (request) =>
      request.failure().errorText.includes("NETWORK_CHANGED"),
    );
    await writeFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", "0");
    const rounds = process.env.LONG ? 15 : 1;
    for (let round = 1; round <= rounds; round++) {
      await create([
        object(
          "v1",
          "Pod",
          `churn-${round}`,
          { spec: { ...template.spec, hostNetwork: false } },
          template.metadata,
        ),
      ]);
      await see(page, new RegExp(`churn-${round}.*Running`), "tr");
      // This interrupts Chromium whether or not the pod's interface has an address.
      execFileSync("ip", ["address", "add", `198.51.100.${100 + round}/32`, "dev", "eth0"]);
      await aborted;
      await kubectl(`delete pod churn-${round}`);
      await see(page, "Nothing matches the filter");
    }
    assert.deepEqual(await disconnections.jsonValue(), []);
  });
}
