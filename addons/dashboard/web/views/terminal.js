// A pod's Terminal tab.

import { exec } from "../api/exec.js";
import { defaultContainer } from "../model/health.js";
import { h, submitted } from "../ui/dom.js";
import { createScreen } from "../ui/screen.js";
import { badge, forbidden, loaded, placeholder, select } from "../ui/widgets.js";

const SHELL = ["sh", "-c", "export TERM=xterm-256color; command -v bash > /dev/null && exec bash; exec sh"];
/** Keys that the keyboards of phones lack. */
const KEYS = { Esc: "\x1b", Tab: "\t", "Ctrl+C": "\x03", "↑": "\x1b[A", "↓": "\x1b[B" };

/** @typedef {{ screen: ReturnType<typeof createScreen>, state: Health, ending?: string }} Session */

/**
 * The API server asks for both verbs on a WebSocket.
 * @param {Context} context
 * @param {KubeObject} pod
 */
export function mayExec({ cluster }, pod) {
  return (
    cluster.may("create", "pods", pod.metadata, "exec") && cluster.may("get", "pods", pod.metadata, "exec")
  );
}

/**
 * Keeps the pod's terminal open while another of its tabs is shown.
 * @param {Context} context
 * @param {KubeObject} pod
 */
export function keepTerminal({ cluster }, pod) {
  cluster.retain(`terminal ${pod.metadata.uid}`);
  cluster.retain("library terminal");
  cluster.retain(`state terminal ${pod.metadata.uid}`);
}

/**
 * @param {Context} context
 * @param {Pod} pod
 */
export function terminalTab(context, pod) {
  const { cluster } = context;
  const allowed = mayExec(context, pod);
  if (allowed === false) return h("div.card", {}, forbidden("run commands in this pod"));
  // The command is never taken from the address, so that a link cannot run one.
  const choice = cluster.state(`terminal ${pod.metadata.uid}`, () => ({
    container: "",
    command: "",
    round: 0,
  }));
  const { running, preferred } = runningContainers(pod);
  choice.container ||= preferred ?? "";
  if (!choice.container) return h("div.card", {}, placeholder("No container is running"));
  /** @param {Partial<typeof choice>} changes */
  const reconnect = (changes) => {
    Object.assign(choice, changes, { round: choice.round + 1 });
    context.redraw();
  };
  const content = loaded(allowed ? cluster.library("terminal") : {}, (library) => {
    const command = choice.command ? choice.command.split(/\s+/) : SHELL;
    const key = `terminal ${pod.metadata.uid} ${choice.round}`;
    const target = { pod, container: choice.container, command };
    const { screen, state, ending } = /** @type {Session} */ (
      cluster.run(key, (feed) => connect(cluster.client, library, target, feed)).value
    );
    const toolbar = h(
      "form.toolbar",
      { onsubmit: (event) => reconnect({ command: String(submitted(event).get("command")).trim() }) },
      select(
        "Container",
        [...new Set([choice.container, ...running])].map((name) => [name]),
        choice.container,
        (container) => reconnect({ container }),
      ),
      h("input", {
        name: "command",
        "aria-label": "Command",
        placeholder: "bash or sh",
        autocapitalize: "off",
        value: choice.command,
      }),
      h("button", {}, "New session"),
      h("span.push", { role: "status", "aria-label": "Session" }, badge(state)),
    );
    const keys = Object.entries(KEYS).map(([label, sequence]) =>
      h("button", { onclick: () => (screen.terminal.input(sequence), screen.terminal.focus()) }, label),
    );
    return [
      toolbar,
      ending && h("p.callout.neutral", { role: "alert" }, ending),
      h("div.screen", { adopt: screen.element }),
      h("div.toolbar.keys", {}, keys),
    ];
  });
  return h("div.card.fill", {}, content);
}

/** @param {Pod} pod */
function runningContainers(pod) {
  const { initContainerStatuses = [], containerStatuses = [], ephemeralContainerStatuses = [] } = pod.status;
  const running = [...containerStatuses, ...initContainerStatuses, ...ephemeralContainerStatuses].flatMap(
    ({ name, state }) => (state?.running ? [name] : []),
  );
  return { running, preferred: running.find((name) => name === defaultContainer(pod)) ?? running.at(0) };
}

/**
 * @param {import("../api/client.js").Client} client
 * @param {Libraries["terminal"]} library
 * @param {Parameters<typeof exec>[1]} target
 * @param {Feed<Session>} feed
 */
function connect(client, library, target, feed) {
  const screen = createScreen(library, feed.signal);
  feed.publish({ screen, state: { text: "Connecting", tone: "busy" } });
  const remote = exec(client, target, feed.signal, {
    opened() {
      remote.resize(screen.terminal);
      feed.publish({ screen, state: { text: "Connected", tone: "good" } });
    },
    output: screen.write,
    ended: (ending) => feed.publish({ screen, state: { text: "Ended", tone: "neutral" }, ending }),
  });
  screen.terminal.onData(remote.type);
  screen.terminal.onResize(remote.resize);
}
