"""Measures the memory and CPU time that a tenant's large objects cost each program; see README.md."""

import argparse
import hashlib
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

from report import COUNTERPARTS, Miss, Report
from tasks import Tasks
from trial import SAMPLES

HERE = Path(__file__).resolve().parent


def survey(options: argparse.Namespace, tasks: Tasks, upstream: str) -> Report:
    """Runs survey.py on new clusters, in which the programs that `upstream` names are upstream's."""
    tasks.reopen()
    tasks.write("options", options)
    cluster = [str(HERE.parents[1] / "cluster.sh"), "--addons", "all", *(["--upstream", upstream] if upstream else [])]
    command = [*cluster, sys.executable, "-B", str(HERE / "survey.py"), str(tasks.directory)]
    jobs = [subprocess.Popen(command) for _ in range(options.jobs if tasks.named(".open") else 0)]
    statuses = [job.wait() for job in jobs]
    report = Report()
    for part in tasks.reports():
        report.merge(part)
    if any(statuses):
        report.fail("a cluster has ended early")
    return report


def compare(options: argparse.Namespace, tasks: Tasks, misses: list[Miss]) -> list[str]:
    """Notes in the misses what their objects cost upstream. Returns the faults."""
    by_case = defaultdict(list)
    for miss in misses:
        by_case[miss.case].append(miss)
    for case, own in by_case.items():
        tasks.add(hashlib.sha256(str(case).encode()).hexdigest(), ("compare", own))
    compared = survey(options, tasks, ",".join(sorted({COUNTERPARTS[miss.key[0]] for miss in misses})))
    costs = {(miss.case, miss.key): miss.upstream for miss in compared.misses}
    for miss in misses:
        miss.upstream = costs.get((miss.case, miss.key))
    return compared.faults


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--bytes", type=int, default=1 << 20, help="the size to which an object grows, as JSON")
    parser.add_argument("--pairs", type=float, default=0.15, help="random pairs of each sort, for each list that can grow")
    parser.add_argument("--fields", default="", help="a pattern for the fields' paths; default: all")
    parser.add_argument("--jobs", type=int, default=4, help="clusters that run at once; each mostly waits")
    parser.add_argument("--state", type=Path, help="a directory that keeps the results, so that a stopped run can go on")
    parser.add_argument("--verbose", action="store_true", help="name each object, and the fields that cannot grow")
    parser.add_argument("kinds", nargs="*", help="default: all")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        tasks = Tasks((options.state or Path(temporary)).resolve())
        for index, sample in enumerate(SAMPLES):
            if not options.kinds or sample["kind"] in options.kinds:
                tasks.add(f"choose-{index:02}", ("choose", index))
        report = survey(options, tasks, os.environ.get("UPSTREAM", ""))
        # Upstream's other programs take no part in a refusal, and are slow to restart.
        for name, is_dry in (("upstream-refusals", True), ("upstream-objects", False)):
            misses = [miss for miss in report.comparable() if miss.case.is_dry == is_dry]
            report.faults += compare(options, Tasks(tasks.directory / name), misses)
    print(f"{report} with seed {options.seed}")
    return min(len(report.failures()), 1)


if __name__ == "__main__":
    sys.exit(main())
