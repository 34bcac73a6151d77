"""Chooses the objects of the cost benchmark and measures them on the current cluster. cost.py runs it."""

import argparse
import itertools
import pickle
import random
import re
import sys
import time
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

from cluster import JSON, NAMESPACE, PROTOBUF, prepare
from growth import (
    CHARACTERS,
    COUNT,
    EMPTY_ITEMS,
    EMPTY_ITEMS_MAX,
    EQUAL_ITEMS,
    ITEMS,
    SIZES,
    Dimension,
    Schemas,
    Sizes,
    ladder,
    paired,
)
from meter import CPU, MEMORY, mebibytes, pids, restart
from report import GROWTH_MAX, LIMITS, REFUSAL_SECONDS_MAX, Miss, Report
from tasks import Tasks
from trial import API_SERVER, SAMPLES, UNLIMITED, Case, Result, Trials

# Smaller costs are not examined further. Memory that a program has kept can hide a part of its peak.
NOTABLE = {CPU: 0.5, MEMORY: LIMITS[MEMORY] / 2}
# Costs below these are mostly noise, so a ratio counts them as this much.
FLOORS = {CPU: NOTABLE[CPU] / GROWTH_MAX, MEMORY: LIMITS[MEMORY] / GROWTH_MAX}
# A program that holds this much more than at its start is restarted before its memory is judged.
KEPT_MIB_MAX = 50
# Long texts and counts are cheap as a rule, so several exist together.
BATCH = 6
# These lists stand for the size of a template. The Pod covers its other fields.
TEMPLATE_FIELDS = re.compile(r"template\.(metadata\.labels|spec\.tolerations|spec\.containers\.0\.env)$")
# The fields of these have the type and the code of `containers`.
OTHER_CONTAINERS = re.compile(r"(init|ephemeral)Containers\.")
NAMES_A_LIMIT = re.compile(r"\b(than|at most|under|between|exceeds?|limit|max\w*|range|up to)\b.{0,60}[\d`]", re.IGNORECASE)


def without_long_values(message: str) -> str:
    return re.sub(r'"[^"]*"', lambda quoted: quoted[0] if len(quoted[0]) < 42 else '""', message)


class Survey:
    def __init__(self, options: argparse.Namespace, tasks: Tasks) -> None:
        self.options, self.tasks, self.trials, self.report = options, tasks, Trials(), Report()
        self.resident = {name: mebibytes(pid, "RssAnon") for name, pid in pids().items()}

    def run(self, cases: list[Case]) -> Result:
        began = time.monotonic()
        result = self.trials.run(cases)
        if self.options.verbose and not cases[0].is_dry:
            costs = [f"{key[0]} {cost:.1f} {key[1]}" for key, cost in result.costs.items() if cost > NOTABLE[key[1]]]
            print(f"{time.monotonic() - began:.0f} s: {'; '.join(map(str, cases))}: {', '.join(costs)}", flush=True)
        for fault in result.faults:
            self.report.fail(f"{'; '.join(map(str, cases))}: {fault}")
        return result

    def refresh(self, programs: set[str]) -> None:
        now = pids()
        if grown := {name for name in programs if mebibytes(now[name], "RssAnon") > self.resident[name] + KEPT_MIB_MAX}:
            restart(self.trials.programs, grown)

    def limit(self, case: Case, result: Result, key: tuple[str, str]) -> float:
        return REFUSAL_SECONDS_MAX if case.is_dry and result.refusal and key[1] == CPU else LIMITS[key[1]]

    def judge(self, case: Case, large: Result) -> None:
        """Compares notable costs with those of a tenth of the size. A time that seems too high is measured again."""
        notable = [key for key, cost in large.costs.items() if cost > NOTABLE[key[1]]]
        # A refusal may come before the work that a smaller object causes, so it has no ratio.
        small = self.run([case.tenth()]) if notable and not case.is_dry else Result()

        def ratio(key: tuple[str, str]) -> float:
            return large.costs[key] / max(small.costs[key], FLOORS[key[1]]) if key in small.costs else 0

        def is_too_high(key: tuple[str, str]) -> bool:
            return large.costs[key] > self.limit(case, large, key) or ratio(key) > GROWTH_MAX

        doubtful = [key for key in notable if key[1] == CPU and is_too_high(key) and large.costs[key] < 2 * LIMITS[CPU]]
        if doubtful:
            # The first reading may include the work that an earlier object has left behind.
            again = self.run([case])
            large.costs |= {key: min(large.costs[key], again.costs.get(key, 0)) for key in doubtful}
        self.report.note(case, large, {key: ratio(key) for key in notable})
        for key in filter(is_too_high, notable):
            cost, is_refusal = large.costs[key], self.limit(case, large, key) != LIMITS[key[1]]
            is_excusable = not is_refusal and (key[1] == MEMORY or ratio(key) <= GROWTH_MAX)
            self.report.miss(Miss(case, key, cost, small.costs.get(key), large.steps[key], is_excusable))

    def largest(self, sample: int, choices: list[Sizes], is_legal: bool) -> Sizes:
        """The first sizes that the API server accepts in a dry run; none if it refuses all."""
        for sizes in choices:
            case = Case(sample, sizes, is_dry=True)
            result = self.run([case])
            if not result.refusal:
                return sizes
            # Only the API server sees a dry run.
            result.costs = {key: cost for key, cost in result.costs.items() if key[0] == API_SERVER}
            self.judge(case, result)
            if is_legal and not NAMES_A_LIMIT.search(without_long_values(result.refusal)):
                self.report.fail(f"{case}: the refusal names no limit: {shortened(result.refusal)}")
        return ()

    def first_legal(self, sample: int, variants: list[Dimension]) -> Dimension | None:
        for one in variants:
            refusal = self.run([Case(sample, ((one, 3),), is_dry=True)]).refusal
            if not refusal:
                return one
        if self.options.verbose:
            print(f"cannot grow: {SAMPLES[sample]['kind']} {variants[-1]}: {shortened(refusal)}")
        return None

    def singles(self, sample: int, fields: list[list[Dimension]]) -> list[Sizes]:
        """Each field at its largest size, and each list also filled with empty items."""
        # Lists of one name are filled once, by the first sample of the kind that has them.
        earlier = [index for index in range(sample) if SAMPLES[index]["kind"] == SAMPLES[sample]["kind"]]
        emptied = {one.path[-1] for index in earlier for field in self.fields(index) for one in field if one.unit == EMPTY_ITEMS}
        singles = []
        for variants in fields:
            legal = self.first_legal(sample, [one for one in variants if one.unit != EMPTY_ITEMS])
            chosen = legal or variants[0]
            choices: list[Sizes] = [((chosen, size),) for size in ladder(SAMPLES[sample], chosen, self.options.bytes)]
            # A list that cannot grow still shows the cost of its refusal.
            if legal or chosen.unit == ITEMS:
                singles.append(self.largest(sample, choices if legal else choices[:1], legal is not None))
            if any(one.unit == EMPTY_ITEMS for one in variants) and chosen.path[-1] not in emptied:
                emptied.add(chosen.path[-1])
                empty = replace(chosen, unit=EMPTY_ITEMS)
                self.largest(sample, [((empty, EMPTY_ITEMS_MAX),)], False)
                singles.append(self.largest(sample, [((empty, size),) for size in SIZES[EMPTY_ITEMS]], False))
        return [sizes for sizes in singles if sizes]

    def pairs(self, sample: int, singles: list[Sizes], rng: random.Random) -> list[Sizes]:
        """Random pairs of two lists, or of a list and a text. A template, which controllers copy, meets each count of pods."""
        fields = [sizes[0] for sizes in singles]
        lists = [field for field in fields if field[0].unit in (ITEMS, EQUAL_ITEMS)]
        texts = [field for field in fields if field[0].unit == CHARACTERS]
        counts = [field for field in fields if field[0].path[-1] in ("replicas", "parallelism")]
        chosen = [(a, b) for a in counts for b in lists if b[0].path[-1] == "env"]
        count = round(self.options.pairs * len(lists))
        for candidates in (list(itertools.combinations(lists, 2)), list(itertools.product(lists, texts))):
            chosen += rng.sample(candidates, min(count, len(candidates)))
        return [sizes for pair in chosen if (sizes := self.largest(sample, [paired(pair)], False))]

    def fields(self, sample: int) -> list[list[Dimension]]:
        """For each field, the ways in which it may grow: in one or another item of the lists around it, and in each unit."""
        _, schema, schemas = self.trials.api.describe(SAMPLES[sample])
        is_first = SAMPLES[sample]["kind"] not in [one["kind"] for one in SAMPLES[:sample]]
        fields = defaultdict(list)
        for one in Schemas(schemas).dimensions(SAMPLES[sample], schema):
            # A further sample of a kind adds only the fields that it has itself.
            is_new = is_first or not one.additions or one.path[-1] in ("env", "replicas", "parallelism")
            is_covered = OTHER_CONTAINERS.search(str(one)) or ("template" in one.path and not TEMPLATE_FIELDS.search(str(one)))
            if is_new and not is_covered and re.search(self.options.fields, str(one)):
                fields[one.in_any_item()].append(one)
        return list(fields.values())

    def measure(self, cases: list[Case]) -> None:
        """Several cases together, and then each half of them if their cost is notable."""
        result = self.run(cases)
        if len(cases) == 1:
            self.judge(cases[0], result)
        elif any(cost > NOTABLE[unit] for (_, unit), cost in result.costs.items()):
            self.measure(cases[: len(cases) // 2])
            self.measure(cases[len(cases) // 2 :])
        else:
            self.report.objects += len(cases)
        self.refresh({name for (name, unit), cost in result.costs.items() if unit == MEMORY and cost > NOTABLE[unit]})

    def choose(self, sample: int) -> None:
        """Adds a task for each batch of the sample's cases."""
        # A kind gets the same cases alone as in a whole run.
        rng = random.Random(f"{self.options.seed} {sample}")
        fields = self.fields(sample)
        singles = self.singles(sample, fields)
        pairs = self.pairs(sample, singles, rng)
        cheap = [sizes for sizes in singles if sizes[0][0].unit in (CHARACTERS, COUNT)]
        batches = [[sizes] for sizes in singles + pairs if sizes not in cheap]
        batches += [cheap[start : start + BATCH] for start in range(0, len(cheap), BATCH)]
        for number, batch in enumerate(batches):
            # Without a quota, a count would measure the many objects that it asks for.
            has_count = any(dimension.unit == COUNT for sizes in batch for dimension, _ in sizes)
            namespace, encoding = NAMESPACE if has_count else rng.choice([NAMESPACE, UNLIMITED]), rng.choice([JSON, PROTOBUF])
            cases = [Case(sample, sizes, namespace, encoding) for sizes in batch]
            self.tasks.add(f"measure-{sample:02}-{number:03}", ("examine", cases))
        grown = {sizes[0][0].in_any_item() for sizes in singles}
        print(f"{SAMPLES[sample]['kind']}: {len(grown)} of {len(fields)} fields grew; {len(pairs)} pairs", flush=True)

    def examine(self, cases: list[Case]) -> None:
        self.measure(cases)
        for problem in self.trials.programs.problems():
            self.report.fail(f"{cases[0]}: {problem}")

    def compare(self, misses: list[Miss]) -> None:
        """Notes what the object of the misses costs this cluster, which has upstream's programs."""
        self.trials.patience, self.trials.enough = 1, {miss.key: miss.cost for miss in misses}
        self.refresh({miss.key[0] for miss in misses if miss.key[1] == MEMORY})
        result = self.trials.run([misses[0].case])
        for miss in misses:
            miss.upstream = result.costs.get(miss.key)
            self.report.misses.append(miss)
            print(f"compared: {miss}", flush=True)


def shortened(message: str) -> str:
    return re.sub(r"a{40,}", "aaa...", message)[:300]


def main() -> None:
    tasks = Tasks(Path(sys.argv[1]))
    prepare(NAMESPACE, UNLIMITED)
    survey = Survey(pickle.loads((tasks.directory / "options").read_bytes()), tasks)
    for name, (method, argument) in tasks.take():
        survey.report = Report()
        try:
            getattr(survey, method)(argument)
        except BaseException as error:
            survey.report.fail(f"the task {name} has ended with {error!r}")
            raise
        finally:
            tasks.finish(name, survey.report)


if __name__ == "__main__":
    main()
