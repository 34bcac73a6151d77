// Addresses, selectors, tables, quantities and health.

import assert from "node:assert/strict";
import { test } from "node:test";
import { amount, withoutManagedFields } from "../../web/model/format.js";
import { leaseHealth, parseChecks, workloadHealth } from "../../web/model/health.js";
import { filter, paginate, sort } from "../../web/model/listing.js";
import { named, selectedBy } from "../../web/model/resources.js";
import { href, isNamespaceName, parseRoute } from "../../web/model/route.js";
import { History, HISTORY_MS, parseQuantity, segments } from "../../web/model/usage.js";

test("any text survives in an address", () => {
  const route = { path: ["pods", "a/b?c#d%"], query: { filter: "a=b &?ü" } };
  assert.deepEqual(parseRoute(href(route.path, route.query)), route);
  assert.deepEqual(parseRoute("#/%zz").path, ["%zz"]);
  assert.deepEqual(["a-1", "..", "a/b", "A", ""].filter(isNamespaceName), ["a-1"]);
});

test("writes selectors in the API's syntax", () => {
  const matchExpressions = [
    { key: "b", operator: "NotIn", values: ["1", "2"] },
    { key: "c", operator: "Exists" },
    { key: "d", operator: "DoesNotExist" },
  ];
  const spec = { selector: { matchLabels: { a: "1" }, matchExpressions } };
  assert.equal(selectedBy({ metadata: {}, spec }).labelSelector, "a=1,b notin (1,2),c,!d");
  assert.equal(named({ name: "a,b=c" }).fieldSelector, "metadata.name=a\\,b\\=c");
});

test("filters, sorts and pages rows", () => {
  const row = (name, app, tone) => ({ metadata: { name, labels: { app } }, tone });
  const rows = [row("a-10", "web", "good"), row("a-9", "web2", "good"), row("b", "web", "bad")];
  const columns = {
    Name: ({ metadata }) => metadata.name,
    Status: ({ tone }) => ({ text: "", tone }),
    Empty: () => null,
  };
  const names = (rows) => rows.map(columns.Name).join();
  assert.equal(names(filter(rows, columns, " app=web ")), "a-10,b");
  assert.equal(names(filter(rows, columns, "A- !10")), "a-9");
  assert.equal(names(sort(rows, columns.Status)), "b,a-9,a-10");
  assert.equal(names(sort(rows, columns.Name, true)), "b,a-10,a-9");
  assert.deepEqual(paginate([...Array(51).keys()], "9"), { page: 2, pages: 2, rows: [50] });
  assert.equal(paginate([], "x").page, 1);
});

test("parses and formats quantities", () => {
  const values = {
    "250m": 0.25,
    "1500000n": 0.0015,
    2: 2,
    "1.5Ki": 1536,
    "3M": 3e6,
    "1e3": 1000,
    "1E": 1e18,
    x: 0,
  };
  assert.deepEqual(Object.keys(values).map(parseQuantity), Object.values(values));
  assert.deepEqual(
    [amount("cpu", 0.25), amount("cpu", 1e-5), amount("memory", 1536), amount("memory", 0)],
    ["250m", "<1m", "1.5 KiB", "0 B"],
  );
});

test("usage history drops old samples and shows gaps", () => {
  const history = new History();
  for (const time of [0, 10, 20]) history.add("a", { time });
  const last = { time: HISTORY_MS + 5 };
  assert.deepEqual(segments(history.add("a", last)), [[{ time: 10 }, { time: 20 }], [last]]);
});

test("hides only the object's own managed fields", () => {
  const before = "metadata:\n  annotations:\n    a: |\n      managedFields:\n\n      x\n";
  const after = "  name: a\nspec:\n  managedFields:\n  - kept\n";
  assert.equal(
    withoutManagedFields(`${before}  managedFields:\n  - a: b\n    c: d\n${after}`),
    before + after,
  );
  assert.equal(withoutManagedFields(before + after), before + after);
});

test("reports failed checks and expired leases", () => {
  assert.deepEqual(parseChecks("[+]ping ok\n[-]etcd failed: reason withheld\nreadyz check failed"), [
    { name: "ping", passed: true },
    { name: "etcd", passed: false },
  ]);
  const lease = {
    spec: { holderIdentity: "a", renewTime: "1970-01-01T00:00:00.000000Z", leaseDurationSeconds: 15 },
  };
  assert.deepEqual(
    [leaseHealth(lease, 14_000).text, leaseHealth(lease, 16_000).text],
    ["Healthy", "No leader"],
  );
});

test("summarizes workloads", () => {
  for (const [text, replicas, status] of [
    ["Ready", 2, { replicas: 2, readyReplicas: 2 }],
    ["Progressing", 2, { replicas: 3, readyReplicas: 2 }],
    ["Degraded", undefined, { desiredNumberScheduled: 2, currentNumberScheduled: 2, numberReady: 1 }],
    ["Unavailable", 2, { replicas: 2 }],
    ["Stalled", 2, { conditions: [{ type: "Progressing", status: "False" }] }],
    ["Scaled to zero", 0, {}],
  ]) {
    assert.equal(workloadHealth({ metadata: {}, spec: { replicas }, status }).text, text);
  }
});
