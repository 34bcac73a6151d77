// Follows a container's log.

import { withQuery } from "../model/route.js";
import { readLines, repeat } from "./streams.js";

export const LINES_MAX = 2000;
const LINE_LENGTH_MAX = 8192;
const REOPEN_PAUSE_MS = 2000;
// eslint-disable-next-line no-control-regex -- Terminal sequences start with the escape character.
const TERMINAL_SEQUENCE = /\x1b\[[0-9;?]*[A-Za-z]/g;

/** @typedef {{ number: number, time: string, text: string, coloured?: string }} LogLine */

/**
 * Publishes the newest lines. A reopened stream replaces them, so that none is repeated or skipped.
 * @param {import("./client.js").Client} client
 * @param {string} path
 * @param {boolean} follow
 * @param {Feed<LogLine[]>} feed
 */
export function tail(client, path, follow, feed, linesMax = LINES_MAX) {
  const url = withQuery(path, { follow, timestamps: true, tailLines: linesMax });
  /** @type {LogLine[]} */
  let shown = [];
  return repeat(feed, REOPEN_PAUSE_MS, async (connected) => {
    const response = await client.fetch(url, { signal: feed.signal, timeoutMs: 0 });
    connected();
    /** @type {LogLine[]} */
    const lines = [];
    let number = 0;
    feed.publish(shown);
    for await (const batch of readLines(response, LINE_LENGTH_MAX)) {
      for (const line of batch.slice(-linesMax)) {
        const time = /^\d{4}-\S+ /.exec(line)?.[0] ?? "";
        const raw = line.slice(time.length);
        const text = raw.replace(TERMINAL_SEQUENCE, "");
        lines.push({ number: ++number, time, text, ...(text !== raw && { coloured: raw }) });
      }
      lines.splice(0, lines.length - linesMax);
      feed.publish((shown = lines));
    }
    return follow ? undefined : "done";
  });
}
