// Reading and writing YAML, merging edits, and the other logic behind changes to the cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { losses, reasonToStay } from "../../web/model/drain.js";
import { toJson } from "../../web/model/json.js";
import { findKind, isCustom, parseDiscovery } from "../../web/model/kinds.js";
import { diff, maskSecret, parseExactly, parseObjects, toYaml } from "../../web/model/manifest.js";
import { merge } from "../../web/model/merge.js";
import { reference } from "../../web/model/resources.js";
import { search, splitAtWords } from "../../web/model/search.js";
import * as library from "../../web/vendor/editor.js";

const HEAD = "apiVersion: v1\nkind: A\nmetadata: {name: a}\n";
const specOf = (text) => toJson(parseObjects(library, `${HEAD}spec: ${text}`)[0].spec);

test("every value survives the editor", () => {
  const strings = [
    "no",
    "on",
    "y",
    "0755",
    "0o7",
    "1e3",
    "1_0",
    "1:20",
    "2026-01-01",
    "~",
    "",
    "<<",
    " a\n\n",
    "a\r\nb",
    "\u0085\u2028é😀",
    "a\tb \n c",
  ];
  const spec = {
    strings,
    keys: Object.fromEntries([...strings, "__proto__"].map((key) => [key, 0.5])),
    big: 2n ** 63n - 1n,
    none: null,
  };
  const text = toJson({ apiVersion: "v1", kind: "A", metadata: { name: "a" }, spec });
  assert.equal(toJson(parseObjects(library, toYaml(library, parseExactly(library, text)))[0]), text);
});

test("reads scalars and merge keys as kubectl does", () => {
  assert.equal(specOf("[yes, off, 0755, 1:20, 2026-01-01, 0x10]"), '[true,false,493,"1:20","2026-01-01",16]');
  assert.equal(specOf("[&a {b: 1}, {<<: *a, c: 2}]"), '[{"b":1},{"b":1,"c":2}]');
});

test("reads files as editors save them", () => {
  const list = JSON.stringify(
    { apiVersion: "v1", kind: "List", items: parseObjects(library, HEAD) },
    null,
    "\t",
  );
  const text = `\ufeff# comment\n---\n${HEAD}---\n---\n${list}\n`.replaceAll("\n", "\r\n");
  assert.deepEqual(
    parseObjects(library, text).map(({ metadata }) => metadata.name),
    ["a", "a"],
  );
});

test("names the line of a mistake", () => {
  for (const [text, message] of [
    [`${HEAD}kind: B\n`, /Line 4/],
    [`${HEAD}---\nplain\n`, /Line 5: An object needs apiVersion/],
    [HEAD.replace("name: a", "name: 5"), /must be strings/],
    [HEAD.replace("name: a", "name: .."), /may not be/],
    [HEAD.replace("v1", "../v1"), /not an API version/],
    [`${HEAD}spec: &a [*a]`, /Line 1/],
    [`${HEAD}spec: .inf`, /Line 1/],
    ["# nothing", /no object/],
    [`${HEAD}---\n`.repeat(201), /more than 200/],
  ])
    assert.throws(() => parseObjects(library, text), message);
});

test("merges changes to different fields and list items", () => {
  const list = (a, b, ...more) => [{ name: "a", image: a }, { name: "b", image: b }, ...more];
  const base = { gone: 1, list: list(1, 1) };
  const mine = { list: list(2, 1), labels: { mine: 1 } };
  const theirs = { gone: 1, list: list(1, 3, { name: "c" }), labels: { theirs: 1 } };
  assert.deepEqual(merge(base, mine, theirs, "mine"), {
    value: { list: list(2, 3, { name: "c" }), labels: { mine: 1, theirs: 1 } },
    conflicts: [],
  });
});

test("reports changes to the same field", () => {
  const sides = [{ a: { b: 1 }, args: ["x"] }, { a: { b: 2 }, args: ["y"] }, { args: ["z"] }];
  assert.deepEqual(
    merge(...sides, "mine")
      .conflicts.map(({ path }) => path)
      .sort(),
    ["a", "args"],
  );
  assert.deepEqual([merge(...sides, "mine").value, merge(...sides, "theirs").value], sides.slice(1));
});

test("a Secret's diff shows which values change, but no value", () => {
  const secret = (data) => ({ metadata: {}, data });
  const lines = diff(library, ...maskSecret(secret({ a: "1", b: "2" }), secret({ a: "1", b: "3" })));
  assert.deepEqual(lines.flat().slice(1, 4), [
    "   a: (hidden)",
    "-  b: (hidden old value)",
    "+  b: (hidden new value)",
  ]);
});

test("a drain leaves DaemonSets and static pods, and names what would be lost", () => {
  const pod = (kind, phase, annotations) => ({
    metadata: { annotations, ownerReferences: kind && [{ kind, controller: true }] },
    spec: { volumes: [{ emptyDir: {} }] },
    status: { phase },
  });
  const pods = [
    pod("DaemonSet"),
    pod("Node", "", { "kubernetes.io/config.mirror": "" }),
    pod("Job"),
    pod(),
    pod(undefined, "Failed"),
  ];
  assert.deepEqual(
    pods.map((pod) => reasonToStay(pod) ?? losses(pod).join()),
    ["DaemonSet", "static pod", "emptyDir", "unmanaged,emptyDir", ""],
  );
});

const group = (name, ...kinds) => ({
  metadata: { name },
  versions: ["v2", "v1"].map((version) => ({
    version,
    resources: kinds.map(([kind, resource, ...shortNames]) => ({
      resource,
      responseKind: { kind },
      shortNames,
    })),
  })),
});
const KINDS = parseDiscovery([
  group(undefined, ["Service", "services", "svc"]),
  group("networking.k8s.io", ["NetworkPolicy", "networkpolicies"]),
  group("shop.test", ["Service", "services"]),
]);

test("keeps custom kinds apart from built-in ones of the same name", () => {
  assert.deepEqual(
    KINDS.map((kind) => [kind.id, kind.apiVersion, kind.title, isCustom(kind)]),
    [
      ["services", "v2", "Services", false],
      ["networkpolicies.networking.k8s.io", "networking.k8s.io/v2", "NetworkPolicies", false],
      ["services.shop.test", "shop.test/v2", "Services", true],
    ],
  );
  assert.equal(findKind(KINDS, "svc"), KINDS[0]);
  assert.equal(reference("Service", { name: "a", apiVersion: "shop.test/v1" }).href, undefined);
});

test("searches kinds, names and labels, with exact matches first", () => {
  const objects = [{ name: "old-web" }, { name: "web-1", labels: { a: "b" } }, { name: "web" }];
  const found = (text) =>
    search([{ kind: KINDS[0], objects }], text).map(({ kind, object }) => object?.name ?? kind.id);
  assert.deepEqual(found("WEB"), ["web", "web-1", "old-web"]);
  assert.deepEqual([found("svc old"), found("a=b"), found("serv")], [["old-web"], ["web-1"], ["services"]]);
  assert.deepEqual(splitAtWords("a (B) c", ["(b", "!c"]), ["a ", "(B", ") c"]);
});
