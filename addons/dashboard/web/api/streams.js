// Building blocks of long-running requests: retries, polling and line splitting.

import { ApiError, isInterruption } from "./client.js";

const RETRY_MIN_MS = 500;
const RETRY_MAX_MS = 8000;
/** This many interruptions in a row are retried at once and not reported. */
const QUIET_RETRIES = 8;
const QUIET_RETRY_MS = 200;
/** Refusals are retried too, because permissions and add-ons change. */
const REFUSED_RETRY_MS = 30_000;

/**
 * Repeats `step` until it returns "done" or the feed is aborted. Reports failures and backs off after them.
 * @template T
 * @param {Feed<T>} feed
 * @param {number} intervalMs The pause after a success.
 * @param {(connected: () => void) => Promise<"done" | void>} step A stream calls `connected` once it is open.
 */
export async function repeat(feed, intervalMs, step) {
  let failures = 0;
  let interruptions = 0;
  const connected = () => void (interruptions = 0);
  while (!feed.signal.aborted) {
    try {
      if ((await step(connected)) === "done") return;
      failures = interruptions = 0;
      await feed.sleep(intervalMs);
    } catch (cause) {
      if (feed.signal.aborted) return;
      if (isInterruption(cause) && interruptions++ < QUIET_RETRIES) {
        await feed.sleep(QUIET_RETRY_MS);
        continue;
      }
      const error = ApiError.from(cause);
      feed.fail(error);
      await feed.sleep(
        error.transient ? Math.min(RETRY_MIN_MS * 2 ** failures++, RETRY_MAX_MS) : REFUSED_RETRY_MS,
      );
    }
  }
}

/**
 * Yields a response's lines in batches. A line longer than `lengthMax` is cut and ends in an ellipsis.
 * @param {Response} response
 * @param {number} lengthMax
 */
export async function* readLines(response, lengthMax) {
  if (!response.body) return;
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let partial = "";
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const lines = (partial + chunk.value)
        .split("\n")
        .map((line) => (line.length > lengthMax ? `${line.slice(0, lengthMax)}…` : line));
      partial = lines.pop() ?? "";
      yield lines;
    }
    if (partial) yield [partial];
  } finally {
    await reader.cancel();
  }
}
