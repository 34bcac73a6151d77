"""Measures the memory and CPU time that a tenant's large objects cost each program; see README.md."""

import argparse
import os
import pickle
import subprocess
import sys
import tempfile
from pathlib import Path

from report import COUNTERPARTS, Report

HERE = Path(__file__).resolve().parent


def survey(options: argparse.Namespace, report: Report | None, upstream: str) -> Report:
    """Runs survey.py on a new cluster, in which the programs that `upstream` names are upstream's."""
    with tempfile.NamedTemporaryFile() as shared:
        file = Path(shared.name)
        file.write_bytes(pickle.dumps((options, report)))
        cluster = [str(HERE.parents[1] / "cluster.sh"), "--addons", "all", *(["--upstream", upstream] if upstream else [])]
        status = subprocess.run([*cluster, sys.executable, "-B", HERE / "survey.py", file], check=False).returncode
        report = pickle.loads(file.read_bytes())[1] or Report()
    if status:
        report.fail("the run has ended early")
    return report


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--bytes", type=int, default=1 << 20, help="the size to which an object grows, as JSON")
    parser.add_argument("--pairs", type=float, default=0.15, help="random pairs of each sort, for each list that can grow")
    parser.add_argument("--fields", default="", help="a pattern for the fields' paths; default: all")
    parser.add_argument("--verbose", action="store_true", help="name the fields that cannot grow, with the reason")
    parser.add_argument("kinds", nargs="*", help="default: all")
    options = parser.parse_args()
    report = survey(options, None, os.environ.get("UPSTREAM", ""))
    if programs := {COUNTERPARTS[miss.key[0]] for miss in report.comparable()}:
        report = survey(options, report, ",".join(sorted(programs)))
    print(f"{report} with seed {options.seed}")
    return min(len(report.failures()), 1)


if __name__ == "__main__":
    sys.exit(main())
