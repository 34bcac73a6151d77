// Runs a command with a terminal in a container. The first byte of each WebSocket message names its channel.

import { objectPath } from "../model/resources.js";

const PROTOCOL = "v5.channel.k8s.io";
const [STDIN, STATUS, RESIZE] = [0, 3, 4];
const MESSAGE_BYTES_MAX = 16 * 1024;
const CONNECT_ATTEMPTS = 3;

/**
 * @typedef {object} ExecEvents
 * @property {() => void} opened
 * @property {(bytes: Uint8Array) => void} output
 * @property {(message: string) => void} ended
 */

/**
 * @param {import("./client.js").Client} client
 * @param {{ pod: Pod, container: string, command: string[] }} target
 * @param {AbortSignal} signal
 * @param {ExecEvents} events
 */
export function exec(client, { pod, container, command }, signal, events) {
  const query = new URLSearchParams({ container, stdin: "true", stdout: "true", tty: "true" });
  for (const word of command) query.append("command", word);
  /** @type {WebSocket} */
  let socket;

  /** @param {number} attempt */
  function connect(attempt) {
    let ending = "";
    socket = client.socket(`${objectPath("pods", pod, "exec")}?${query}`, PROTOCOL);
    socket.onopen = () => {
      ending = "The connection was lost.";
      events.opened();
    };
    socket.onmessage = ({ data }) => {
      const bytes = new Uint8Array(data);
      if (bytes[0] !== STATUS) events.output(bytes.subarray(1));
      else if (bytes.length > 1)
        ending = describeEnd(JSON.parse(new TextDecoder().decode(bytes.subarray(1))));
    };
    socket.onclose = () => {
      if (signal.aborted) return;
      // Browsers do not tell why a handshake failed.
      if (!ending && attempt < CONNECT_ATTEMPTS)
        setTimeout(() => signal.aborted || connect(attempt + 1), 300);
      else events.ended(ending || "The API server refused the terminal, or could not be reached.");
    };
  }

  /**
   * @param {number} channel
   * @param {string} text
   */
  function send(channel, text) {
    const bytes = new TextEncoder().encode(text);
    for (
      let start = 0;
      start < bytes.length && socket.readyState === WebSocket.OPEN;
      start += MESSAGE_BYTES_MAX
    )
      socket.send(Uint8Array.of(channel, ...bytes.subarray(start, start + MESSAGE_BYTES_MAX)));
  }

  connect(1);
  signal.addEventListener("abort", () => socket.close());
  return {
    /** @param {string} text */
    type: (text) => send(STDIN, text),
    /** @param {{ cols: number, rows: number }} size */
    resize: ({ cols, rows }) => send(RESIZE, JSON.stringify({ Width: cols, Height: rows })),
  };
}

/** @param {Json} status */
function describeEnd({ status, reason, message, details }) {
  if (status === "Success") return "The command exited with code 0.";
  return reason === "NonZeroExitCode"
    ? `The command exited with code ${details?.causes?.[0]?.message}.`
    : String(message);
}
