// Starts the dashboard and Chromium for the cluster of `tests/cluster.sh`.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { createInterface } from "node:readline";
import { pipeline } from "node:stream";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

const TIMEOUT_MS = Number(process.env.TIMEOUT_MS ?? 90_000);
const DESKTOP = { width: 1280, height: 800 };
const { CHROMIUM, KEELSON_BIN, KEELSON_DIR, PAGE_FROM_DISK, SCREENSHOTS } = process.env;
assert(KEELSON_DIR, "run these tests with tests/browser.sh");

/** Runs kubectl in the namespace `shop`. A command that is not a list is split at spaces. */
export async function kubectl(command, input) {
  const running = promisify(execFile)("kubectl", [
    `--kubeconfig=${KEELSON_DIR}/admin.conf`,
    `--cache-dir=${KEELSON_DIR}/cache`,
    "--namespace=shop",
    ...(Array.isArray(command) ? command : command.split(" ")),
  ]);
  running.child.stdin.end(input);
  return (await running).stdout.trim();
}

export async function kubeadm(command) {
  const words = [...command.split(" "), `--state-dir=${KEELSON_DIR}`];
  return (await promisify(execFile)(`${KEELSON_BIN}/kubeadm`, words)).stdout;
}

/** Waits for an element that contains the text. */
export const see = (page, hasText, selector = "main") =>
  page.locator(selector, { hasText }).first().waitFor();
export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const region = (name) => `[aria-label="${name}"]`;

export async function visit(page, path, text, selector) {
  await page.goto(`/#/${path}`);
  await see(page, text, selector);
}

export async function confirm(page, label) {
  await button(page.locator("dialog"), label).click();
  await page.locator("dialog").waitFor({ state: "detached" });
}

export function create(items) {
  return kubectl("create --validate=false -f -", JSON.stringify({ apiVersion: "v1", kind: "List", items }));
}

export async function screenshot(page, name) {
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}.png`, caret: "initial" });
}

/** Answers the page's requests for its files from `web/`, under the server's policy. */
async function serveFromDisk(context, url) {
  const policy = (await context.request.get(url)).headers()["content-security-policy"];
  await context.route(new RegExp(`^${url}/(?!kubernetes/)`), (route) => {
    const { pathname } = new URL(route.request().url());
    const file = new URL(`../../web${pathname === "/" ? "/index.html" : pathname}`, import.meta.url);
    return route.fulfill({ path: file.pathname, headers: { "content-security-policy": policy } });
  });
}

export class Harness {
  #sockets = new Set();
  #connected = true;
  #errors = [];
  #account;

  async start() {
    const { cluster } = JSON.parse(await kubectl("config view --minify --flatten -o json")).clusters[0];
    const ca = `${KEELSON_DIR}/dashboard-test-ca.crt`;
    await writeFile(ca, cluster["certificate-authority-data"], "base64");
    const server = await this.#startRelay(new URL(cluster.server));
    this.process = spawn(`${KEELSON_BIN}/keelson-dashboard`, [
      `--server=${server}`,
      `--certificate-authority=${ca}`,
      "--secure-port=0",
    ]);
    this.url = await new Promise((resolve, reject) => {
      let last;
      this.process.on("error", reject).on("close", () => reject(new Error(`the dashboard exited: ${last}`)));
      createInterface(this.process.stderr).on("line", (line) => {
        last = line;
        const match = /serving the dashboard at (\S+)/.exec(line);
        if (match) resolve(match[1]);
      });
    });
    await this.#startBrowser();
  }

  async #startBrowser() {
    this.browser = await chromium.launch({
      executablePath: CHROMIUM,
      args: [
        "--disable-background-networking",
        "--disable-gpu",
        "--no-proxy-server",
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
      ],
    });
    this.page = await this.browser.newPage({
      ignoreHTTPSErrors: true,
      baseURL: this.url,
      viewport: DESKTOP,
    });
    if (PAGE_FROM_DISK) await serveFromDisk(this.page.context(), this.url);
    this.page.setDefaultTimeout(TIMEOUT_MS);
    this.page.on("pageerror", (error) => this.#errors.push(error.stack));
    this.page.on("console", (message) => {
      if (message.type() === "error" && !message.text().startsWith("Failed to load resource"))
        this.#errors.push(`${message.location().url}: ${message.text()}`);
    });
  }

  /** Relays TCP from the dashboard to the API server, so that tests can interrupt it. */
  async #startRelay({ hostname, port }) {
    this.relay = createServer({ noDelay: true }, (socket) => {
      if (!this.#connected) return socket.destroy();
      this.#sockets.add(socket);
      pipeline(socket, connect({ port, host: hostname, noDelay: true }), socket, () =>
        this.#sockets.delete(socket),
      );
    });
    await once(this.relay.listen(0, hostname), "listening");
    return `https://${hostname}:${this.relay.address().port}`;
  }

  setConnected(connected) {
    this.#connected = connected;
    if (!connected) this.#sockets.forEach((socket) => socket.destroy());
  }

  /**
   * Opens a link with a token, or as a service account of `shop`, and fails the test on any script error or policy violation.
   * Tests share one tab, which is reloaded only for another user.
   */
  async signIn(t, account, path, token) {
    const { page } = this;
    t.after(async () => {
      if (!t.passed) {
        this.#account = undefined;
        await screenshot(page, `failed-${t.name.replace(/\W+/g, "-")}`);
        t.diagnostic([...this.#errors, await page.locator("body").innerText()].join("\n").slice(0, 3000));
      }
      this.setConnected(true);
      await page.unrouteAll({ behavior: "ignoreErrors" });
      assert.deepEqual(this.#errors.splice(0), []);
    });
    await page.evaluate(() => globalThis.document.querySelector("dialog")?.close());
    await page.setViewportSize(DESKTOP);
    await page.goto(`/#/${path}`);
    const signedIn = await page.getByText("Sign out").isVisible();
    if (signedIn && account === this.#account) return page;
    if (signedIn) await page.getByText("Sign out").dispatchEvent("click");
    await page.getByLabel("Bearer token").fill(token ?? (await kubectl(`create token ${account}`)));
    await page.keyboard.press("Enter");
    await page.getByText("Sign out").waitFor();
    this.#account = account;
    return page;
  }

  async stop() {
    await this.browser?.close();
    this.process?.kill();
    this.relay?.close();
    this.setConnected(false);
  }
}
