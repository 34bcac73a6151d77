// Listing, watching and following logs against scripted responses.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "../../web/api/client.js";
import { LINES_MAX, tail } from "../../web/api/logs.js";
import { Subscriptions } from "../../web/api/subscriptions.js";
import { mirror, OBJECTS_MAX } from "../../web/api/watch.js";

const object = (uid, resourceVersion) => ({ metadata: { uid, resourceVersion } });
const list = (metadata, uids) => Response.json({ metadata, items: uids.map((uid) => object(uid)) });
const event = (type, object) => `${JSON.stringify({ type, object })}\n`;
const failure = (status) => Response.json({ message: "refused" }, { status });
const stream = (...chunks) =>
  new Response(
    new ReadableStream({
      pull: (out) => (chunks.length > 0 ? out.enqueue(Buffer.from(chunks.shift())) : out.close()),
    }),
  );

/** Answers each request with the next response, and aborts at the request after the last. */
async function play(t, responses, start = (client, feed) => mirror(client, "/pods", feed)) {
  const abort = new AbortController();
  const seen = { requests: [], errors: [], pauses: [] };
  t.mock.method(globalThis, "fetch", async (url) => {
    const query = new URLSearchParams(url.split("?")[1]);
    seen.requests.push(
      query.has("watch")
        ? `watch ${query.get("resourceVersion")}`
        : `list ${query.get("continue") ?? ""}`.trim(),
    );
    if (responses.length === 0) abort.abort();
    abort.signal.throwIfAborted();
    if (responses[0] instanceof Error) throw responses.shift();
    return responses.shift();
  });
  await start(new Client("token"), {
    signal: abort.signal,
    publish: (value) => (seen.value = value instanceof Map ? [...value.keys()] : value),
    fail: ({ code }) => seen.errors.push(code),
    sleep: async (ms) => seen.pauses.push(ms),
  });
  return seen;
}

test("lists in chunks and resumes from the last event or bookmark", async (t) => {
  const seen = await play(t, [
    list({ continue: "next" }, ["a"]),
    list({ resourceVersion: "5" }, ["b"]),
    stream(event("ADDED", object("c", "6")) + event("DELETED", object("a", "7"))),
    stream(event("BOOKMARK", object(undefined, "9"))),
  ]);
  assert.deepEqual(seen.requests, ["list", "list next", "watch 5", "watch 7", "watch 9"]);
  assert.deepEqual([seen.value, seen.errors], [["b", "c"], []]);
});

test("resumes before an event that was cut off", async (t) => {
  const seen = await play(t, [
    list({ resourceVersion: "5" }, []),
    stream(event("ADDED", object("a", "6")), event("ADDED", object("b", "7")).slice(0, -5)),
  ]);
  assert.deepEqual([seen.requests.at(-1), seen.value, seen.errors], ["watch 6", ["a"], [0]]);
});

for (const [cause, response, errors] of [
  ["an expired version in the stream", stream(event("ERROR", { code: 410 })), []],
  ["an expired version in the status", failure(410), []],
  ["a version ahead of the server", failure(504), [504]],
  ["a loss of access", failure(403), [403]],
]) {
  test(`lists again after ${cause}`, async (t) => {
    const seen = await play(t, [
      list({ resourceVersion: "5" }, ["a"]),
      response,
      list({ resourceVersion: "8" }, ["b"]),
    ]);
    assert.deepEqual(seen.requests, ["list", "watch 5", "list", "watch 8"]);
    assert.deepEqual([seen.value, seen.errors], [["b"], errors]);
  });
}

test("keeps the objects and backs off during an outage", async (t) => {
  const seen = await play(t, [list({ resourceVersion: "5" }, ["a"]), ...Array(6).fill(503).map(failure)]);
  assert.deepEqual(seen.pauses, [500, 1000, 2000, 4000, 8000, 8000]);
  assert.deepEqual([seen.requests.at(-1), seen.value], ["watch 5", ["a"]]);
});

test("reports interruptions only when they go on", async (t) => {
  const lost = (times) => Array(times).fill(new TypeError("network error"));
  const broken = () => new Response(new ReadableStream({ pull: (out) => out.error(lost(1)[0]) }));
  const start = () => list({ resourceVersion: "5" }, ["a"]);
  assert.deepEqual((await play(t, [...lost(1), start(), ...Array.from({ length: 20 }, broken)])).errors, []);
  assert.deepEqual((await play(t, [start(), ...lost(9)])).errors, [0]);
});

test("does not repeat an interrupted creation", async (t) => {
  const fetch = t.mock.method(globalThis, "fetch", () => Promise.reject(new TypeError("network error")));
  await assert.rejects(new Client("token").request("POST", "/jobs", { body: {}, once: true }));
  assert.equal(fetch.mock.callCount(), 1);
});

test("never publishes part of a list", async (t) => {
  const seen = await play(t, [
    list({ continue: "next" }, ["a"]),
    failure(410),
    list({}, [...Array(OBJECTS_MAX + 1).keys()]),
  ]);
  assert.deepEqual([seen.value, seen.errors], [undefined, [410, 413]]);
});

const follow = (client, feed) => tail(client, "/log", true, feed);

test("joins log lines across chunks and separates their colour codes", async (t) => {
  const bytes = [...Buffer.from("2026-01-01T00:00:00Z \x1b[31mgrün\x1b[0m\nend")].map((byte) => [byte]);
  const { value } = await play(t, [stream(...bytes)], follow);
  assert.deepEqual(value, [
    { number: 1, time: "2026-01-01T00:00:00Z ", text: "grün", coloured: "\x1b[31mgrün\x1b[0m" },
    { number: 2, time: "", text: "end" },
  ]);
});

test("repeats no log line after reconnecting", async (t) => {
  const { value } = await play(t, [stream("a\n"), failure(503), stream("a\nb\n")], follow);
  assert.equal(value.map(({ text }) => text).join(), "a,b");
});

test("bounds the number and length of log lines", async (t) => {
  const { value } = await play(t, [stream("a\n".repeat(LINES_MAX), "x".repeat(9000), "y\n")], follow);
  assert.deepEqual([value.length, value.at(-1).text], [LINES_MAX, `${"x".repeat(8192)}…`]);
});

test("a subscription is shared and ends when no view uses it", () => {
  const subscriptions = new Subscriptions(() => {});
  const feeds = [];
  const use = () => subscriptions.use("pods", (feed) => feeds.push(feed));
  use();
  feeds[0].publish("value");
  feeds[0].fail("error");
  subscriptions.sweep();
  assert.deepEqual(use(), { value: "value", error: "error" });
  subscriptions.sweep();
  assert.equal(feeds[0].signal.aborted, false);
  subscriptions.sweep();
  assert.deepEqual([feeds.length, feeds[0].signal.aborted], [1, true]);
});

test("the client follows the server's clock", async (t) => {
  t.mock.method(Date, "now", () => 0);
  t.mock.method(
    globalThis,
    "fetch",
    async () => new Response("", { headers: { Date: new Date(60_000).toUTCString() } }),
  );
  const client = new Client("token");
  await client.fetch("/version");
  assert.equal(client.now(), 60_000);
});
