"""Sends legal but extreme objects to a whole cluster as the administrator of one namespace; see README.md."""

import argparse
import json
import random
import re
import sys
import time

from cluster import NAMESPACE, Api, Programs, load_samples, prepare, shell
from variants import Change, Json, changed, changes, combinations, describe

BATCH = 12
ROLLOUT = """
kubectl rollout restart deployment bystander --namespace default
kubectl rollout status deployment bystander --namespace default --timeout 180s ||
    { kubectl get pods --all-namespaces && kubectl events --namespace default | tail && exit 1; } >&2
"""


class Run:
    def __init__(self, seed: int) -> None:
        self.api, self.programs, self.rng = Api(), Programs(), random.Random(seed)
        self.created = self.failures = 0

    def fail(self, what: str) -> None:
        self.failures += 1
        print(f"FAILED: {what}", flush=True)

    def create(self, path: str, sample: Json, edits: list[Change]) -> tuple[int, Json]:
        self.created += 1
        name, body = f"x{self.created}", changed(sample, edits)
        body["metadata"]["name"] = name
        return self.api.send("POST", path, json.loads(json.dumps(body).replace("NAME", name)))

    def is_legal(self, path: str, sample: Json, edits: list[Change]) -> bool:
        code, answer = self.create(f"{path}?dryRun=All", sample, edits)
        if code not in (201, 400, 403, 404, 413, 422):
            self.fail(f"{sample['kind']} {describe(edits)}: {code} {answer['message'][:200]}")
        return code == 201

    def live(self, path: str, sample: Json, batch: list[list[Change]]) -> None:
        """Lets the programs work on some objects, and deletes them."""
        answers = [self.create(path, sample, edits) for edits in batch]
        names = [answer["metadata"]["name"] for code, answer in answers if code == 201]
        time.sleep(8 if sample["kind"] in ("Pod", "Job") else 2)
        if self.api.send("GET", path)[0] != 200:
            self.fail(f"the objects in {path} cannot be listed")
        self.api.remove(path, names)
        if problems := self.programs.problems():
            self.fail("\n  ".join([*problems, *(f"after {sample['kind']} {describe(edits)}" for edits in batch)]))

    def try_kind(self, sample: Json, count: int) -> None:
        path, schema, schemas = self.api.describe(sample)
        if not self.is_legal(path, sample, []):
            return self.fail(f"the sample is refused: {self.create(path, sample, [])}")
        legal = [change for change in changes(sample, schema, schemas) if self.is_legal(path, sample, [change])]
        # The API server replaces or drops these.
        legal = [change for change in legal if change[0][0] != "metadata" or change[0][1] in ("labels", "annotations")]
        combined = [edits for edits in combinations(legal, count, self.rng) if self.is_legal(path, sample, edits)]
        cases = [[change] for change in legal] + combined
        for start in range(0, len(cases), BATCH):
            self.live(path, sample, cases[start : start + BATCH])
        # Some stay, so that the other namespace works beside them.
        for edits in self.rng.sample(cases, min(len(cases), 1)):
            self.create(path, sample, edits)
            print(f"kept: {describe(edits)}")
        print(f"{sample['kind']}: {len(cases)} legal objects", flush=True)

    def unsampled(self, samples: list[Json]) -> set[str]:
        """The stored kinds that the tenant may create, and that have no sample."""
        review = self.api.send(
            "POST", "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", {"spec": {"namespace": NAMESPACE}}
        )
        rules = [rule for rule in review[1]["status"]["resourceRules"] if "create" in rule["verbs"]]
        plurals = {plural for rule in rules for plural in rule["resources"] if "/" not in plural and "review" not in plural}
        sampled = {re.sub("y$", "ie", sample["kind"].lower()) + end for sample in samples for end in ("s", "es")}
        return plurals - sampled


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--combinations", type=int, default=60, help="attempts with several extreme fields, for each sample")
    parser.add_argument("kinds", nargs="*", help="default: all")
    options = parser.parse_args()
    samples = load_samples()
    prepare(NAMESPACE)
    shell("kubectl create deployment bystander --namespace default --image keelson.local/web:1")
    run = Run(options.seed)
    if missing := run.unsampled(samples):
        run.fail(f"no samples of {sorted(missing)}")
    for sample in samples:
        if not options.kinds or sample["kind"] in options.kinds:
            run.try_kind(sample, options.combinations)
    shell(ROLLOUT)
    for problem in run.programs.problems():
        run.fail(problem)
    print(f"seed {options.seed}: {run.failures} failures")
    return min(run.failures, 1)


if __name__ == "__main__":
    sys.exit(main())
