"""Measures the memory and CPU time that a tenant's large objects cost each program; see README.md."""

import argparse
import itertools
import json
import os
import random
import re
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from cluster import JSON, NAMESPACE, PROTOBUF, Api, Programs, load_samples, prepare
from growth import SIZES, Dimension, Schemas, Sizes, grown
from variants import Json

UNLIMITED = "unlimited"
BODY_BYTES_MAX = 1 << 20
REFUSAL_SECONDS_MAX = 1.0
GROWTH_MAX = 15
LIMITS = {"CPU seconds": 2.0, "MiB": 100.0}
# Costs below these are mostly noise, so no ratio is taken of them. Allocators keep freed memory, which hides small peaks.
FLOORS = {"CPU seconds": 0.02, "MiB": LIMITS["MiB"] / GROWTH_MAX}
# The cluster is at rest when its programs together use less than this share of a core.
REST_SHARE = 0.1
# Work that never ends, such as a probe or a schedule, is measured for this long.
SETTLE_SECONDS_MAX = 15

Costs = dict[tuple[str, str], float]


class Meter:
    """What the programs have used since it was made."""

    def __init__(self) -> None:
        pids = {name: pid for name, (pid, _) in Programs().state().items() if name != "containerd"}
        self.processes = {name: Path(f"/proc/{pid}") for name, pid in pids.items()}
        for process in self.processes.values():
            # This resets the peak of resident memory.
            (process / "clear_refs").write_text("5")
        self.start = self.totals()

    def totals(self) -> Costs:
        totals = {}
        for name, process in self.processes.items():
            try:
                ticks = (process / "stat").read_text().rpartition(")")[2].split()[11:13]
                peak_kib = int(re.findall(r"VmHWM:\s*(\d+)", (process / "status").read_text())[0])
            except (OSError, IndexError):
                sys.exit(f"FAILED: {name} has ended")
            totals[name, "CPU seconds"] = sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")
            totals[name, "MiB"] = peak_kib / 1024
        return totals

    def costs(self) -> Costs:
        return {key: total - self.start[key] for key, total in self.totals().items()}

    def cpu_seconds(self) -> float:
        return sum(cost for (_, unit), cost in self.costs().items() if unit == "CPU seconds")

    def settle(self, at_least: float) -> None:
        time.sleep(at_least)
        for _ in range(4 * SETTLE_SECONDS_MAX):
            before = self.cpu_seconds()
            time.sleep(0.25)
            if self.cpu_seconds() - before < REST_SHARE * 0.25:
                return


@dataclass
class Case:
    sizes: Sizes
    namespace: str = NAMESPACE
    # The encodings of the creation and of the update.
    encodings: tuple[str, str] = (JSON, PROTOBUF)

    def __str__(self) -> str:
        sizes = " and ".join(f"{dimension} at {size}" for dimension, size in self.sizes)
        return f"{sizes} in {self.namespace}, created as {self.encodings[0]}"


class Kind:
    names = (f"x{number}" for number in itertools.count())

    def __init__(self, api: Api, sample: Json) -> None:
        self.api, self.sample, self.failures = api, sample, 0
        self.collection, self.schema, schemas = api.describe(sample)
        self.schemas = Schemas(schemas)

    def fail(self, what: str) -> None:
        self.failures += 1
        print(f"FAILED: {self.sample['kind']} {what}", flush=True)

    def body(self, case: Case) -> tuple[str, bytes]:
        name, body = next(self.names), grown(self.sample, case.sizes)
        body["metadata"]["name"] = name
        return name, json.dumps(body, separators=(",", ":")).replace("NAME", name).encode()

    def is_accepted(self, case: Case) -> bool:
        """A dry run, which also checks how long a refusal takes."""
        _, body = self.body(case)
        if len(body) > BODY_BYTES_MAX:
            return False
        began = time.monotonic()
        code, _ = self.api.exchange("POST", f"{self.collection}?dryRun=All", body)
        if code >= 500 or (code != 201 and time.monotonic() - began > REFUSAL_SECONDS_MAX):
            self.fail(f"{case}: {code} after {time.monotonic() - began:.1f} s")
        return code == 201

    def largest(self, *dimensions: Dimension) -> Sizes:
        """The sizes with the largest product that the API server accepts; none if it refuses all."""
        choices = itertools.product(*([(one, size) for size in SIZES[one.unit]] for one in dimensions))
        by_product = sorted(map(list, choices), key=lambda sizes: -sizes[0][1] * sizes[-1][1])
        # A list inside another is repeated, and must not be built at a size that could never be sent.
        possible = (sizes for sizes in by_product if not is_nested(sizes) or sizes[0][1] * sizes[1][1] <= BODY_BYTES_MAX)
        return next((sizes for sizes in possible if self.is_accepted(Case(sizes))), [])

    def measure(self, case: Case) -> Costs:
        """The larger cost of the creation and of the update, for each program."""
        name, body = self.body(case)
        path = self.collection.replace(f"/{NAMESPACE}/", f"/{case.namespace}/")
        creation, update = case.encodings
        if creation == PROTOBUF:
            body = self.api.exchange("POST", f"{path}?dryRun=All", body, accept=PROTOBUF)[1]
        created = self.cost_of("POST", path, body, creation)
        patch = f"{path}/{name}?dryRun=All", b'{"metadata": {"labels": {"updated": "true"}}}'
        code, body = self.api.exchange("PATCH", *patch, "application/merge-patch+json", accept=update)
        updated = self.cost_of("PUT", f"{path}/{name}", body, update) if code == 200 else created
        self.api.remove(path, [name])
        Meter().settle(0)
        return {key: max(cost, updated[key]) for key, cost in created.items()}

    def cost_of(self, method: str, path: str, body: bytes, encoding: str) -> Costs:
        meter = Meter()
        code, answer = self.api.exchange(method, path, body, encoding)
        if code >= 500 and b"too large" not in answer:
            self.fail(f"{method} {path}: {code} {answer[:200]!r}")
        meter.settle(1.5 if method == "POST" and self.sample["kind"] == "Pod" else 0)
        return meter.costs()

    def judge(self, case: Case) -> None:
        large = self.measure(case)
        notable = {key: cost for key, cost in large.items() if cost > GROWTH_MAX * FLOORS[key[1]]}
        if not notable:
            return
        (first, size), *others = case.sizes
        small = self.measure(Case([(first, size // 10), *others], case.namespace, case.encodings))
        for (program, unit), cost in notable.items():
            line = f"{case}: {program} takes {cost:.2f} {unit}, and {small[program, unit]:.2f} for a tenth"
            if cost > LIMITS[unit] or cost > GROWTH_MAX * max(small[program, unit], FLOORS[unit]):
                self.fail(line)
            else:
                print(f"{self.sample['kind']} {line}", flush=True)

    def run(self, is_first: bool, pattern: str, pairs: int, rng: random.Random) -> None:
        found = [one for one in self.schemas.dimensions(self.sample, self.schema) if re.search(pattern, str(one))]
        # A further sample of a kind adds only the fields that it has itself.
        found = [one for one in found if is_first or not one.additions]
        # The Pod covers the fields of a template. Elsewhere, one list stands for the template's size.
        found = [one for one in found if "template" not in one.path or one.path[-3:] == ("containers", 0, "env")]
        legal = [one for one in found if self.is_accepted(Case([(one, 2)]))]
        singles = [sizes for one in legal if (sizes := self.largest(one))]
        repeated = [sizes[0][0] for sizes in singles if sizes[0][0].unit != "characters"]
        candidates = [(a, b) for a in repeated for (b, _), *_ in singles if a != b and "items" in (a.unit, b.unit)]
        chosen = rng.sample(candidates, min(pairs, len(candidates)))
        # A controller copies its template for each replica, so those pairs always run.
        chosen += [(a, b) for a, b in candidates if a.unit == "count" and "template" in b.path and (a, b) not in chosen]
        cases = singles + [sizes for pair in chosen if (sizes := self.largest(*pair))]
        for sizes in cases:
            # Without a quota, a count would measure the many objects that it asks for.
            has_count = any(dimension.unit == "count" for dimension, _ in sizes)
            namespace = NAMESPACE if has_count else rng.choice([NAMESPACE, UNLIMITED])
            self.judge(Case(sizes, namespace, rng.choice([(JSON, PROTOBUF), (PROTOBUF, JSON)])))
        pair_count = len(cases) - len(singles)
        print(f"{self.sample['kind']}: {len(singles)} of {len(found)} fields can grow; {pair_count} pairs", flush=True)


def is_nested(sizes: Sizes) -> bool:
    outer, inner = sorted([sizes[0][0], sizes[-1][0]], key=lambda one: len(one.path))
    return outer != inner and inner.unit != "count" and inner.path[: len(outer.path)] == outer.path


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--pairs", type=int, default=20, help="random pairs of fields, for each sample")
    parser.add_argument("--fields", default="", help="a pattern for the fields' paths; default: all")
    parser.add_argument("kinds", nargs="*", help="default: all")
    options = parser.parse_args()
    prepare(NAMESPACE, UNLIMITED)
    api, programs, rng, failures = Api(), Programs(), random.Random(options.seed), 0
    samples = load_samples()
    for sample in samples:
        if not options.kinds or sample["kind"] in options.kinds:
            kind = Kind(api, sample)
            is_first = sample is next(one for one in samples if one["kind"] == sample["kind"])
            kind.run(is_first, options.fields, options.pairs, rng)
            for problem in programs.problems():
                kind.fail(problem)
            failures += kind.failures
    print(f"seed {options.seed}: {failures} failures")
    return min(failures, 1)


if __name__ == "__main__":
    sys.exit(main())
