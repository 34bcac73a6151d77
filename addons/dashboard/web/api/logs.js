// Follows a container's log.

import { withQuery } from "../model/route.js";
import { readLines, repeat } from "./streams.js";

export const LINES_MAX = 2000;
const LINE_LENGTH_MAX = 8192;
const REOPEN_PAUSE_MS = 2000;
// eslint-disable-next-line no-control-regex -- Terminal sequences start with the escape character.
const TERMINAL_SEQUENCE = /\x1b\[[0-9;?]*[A-Za-z]/g;

/** @typedef {{ number: number, time: string, text: string }} LogLine */

/**
 * Publishes the newest lines. A reopened stream replaces them, so that none is repeated or skipped.
 * @param {import("./client.js").Client} client
 * @param {string} path
 * @param {boolean} follow
 * @param {Feed<LogLine[]>} feed
 */
export function tail(client, path, follow, feed) {
  const url = withQuery(path, { follow, timestamps: true, tailLines: LINES_MAX });
  return repeat(feed, REOPEN_PAUSE_MS, async () => {
    const response = await client.fetch(url, { signal: feed.signal, timeoutMs: 0 });
    /** @type {LogLine[]} */
    const lines = [];
    let number = 0;
    feed.publish(lines);
    for await (const batch of readLines(response, LINE_LENGTH_MAX)) {
      for (const line of batch.slice(-LINES_MAX)) {
        const time = /^\d{4}-\S+ /.exec(line)?.[0] ?? "";
        lines.push({ number: ++number, time, text: line.slice(time.length).replace(TERMINAL_SEQUENCE, "") });
      }
      lines.splice(0, lines.length - LINES_MAX);
      feed.publish(lines);
    }
    return follow ? undefined : "done";
  });
}
