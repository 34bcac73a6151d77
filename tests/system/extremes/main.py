"""Sends legal but extreme objects to a whole cluster as the administrator of one namespace; see README.md."""

import argparse
import base64
import http.client
import json
import os
import random
import re
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import yaml

from variants import Change, Json, changed, changes, combinations, describe

NAMESPACE = "extremes"
BATCH = 12
GROWTH_KIB_MAX = 512 << 10
# A tenant without a quota can fill any cluster.
SETUP = f"""
kubectl create namespace {NAMESPACE}
kubectl config set-context --current --namespace {NAMESPACE}
kubectl create rolebinding tenant --clusterrole admin --user tenant
kubectl create quota tenant --hard count/pods=40
kubectl create deployment target --image keelson.local/web:1 --port 80
kubectl set resources deployment target --requests cpu=1m
kubectl expose deployment target
kubectl rollout status deployment target --timeout 180s
kubectl create deployment bystander --namespace default --image keelson.local/web:1
"""
ROLLOUT = """
kubectl rollout restart deployment bystander --namespace default
kubectl rollout status deployment bystander --namespace default --timeout 180s ||
    { kubectl get pods --all-namespaces && kubectl events --namespace default | tail && exit 1; } >&2
"""
COMPLAINT = re.compile(r"panicked at|set aside|cannot decode")


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.DEVNULL)


class Api:
    def __init__(self) -> None:
        config = yaml.safe_load(Path(os.environ["KUBECONFIG"]).read_text())
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        self.address = cluster["server"].removeprefix("https://")
        self.tls = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        with tempfile.NamedTemporaryFile(buffering=0) as identity:
            identity.write(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
            self.tls.load_cert_chain(identity.name)

    def send(self, method: str, path: str, body: Json = None) -> tuple[int, Json]:
        connection = http.client.HTTPSConnection(self.address, context=self.tls, timeout=120)
        headers = {"Content-Type": "application/json", "Impersonate-User": "tenant"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read())


class Programs:
    """The cluster's processes and logs."""

    def __init__(self) -> None:
        self.directory = Path(os.environ["KEELSON_DIR"])
        self.started = self.state()
        self.offsets: dict[Path, int] = {}

    def state(self) -> dict[str, tuple[str, int]]:
        """The process ID and anonymous memory of each program."""
        state = {}
        for file in self.directory.glob("run/*.pid"):
            pid = file.read_text().strip()
            status = Path(f"/proc/{pid}/status")
            memory = re.search(r"RssAnon:\s*(\d+)", status.read_text() if status.exists() else "")
            state[file.stem] = (pid, int(memory[1])) if memory else ("none", 0)
        return state

    def problems(self) -> list[str]:
        """What has gone wrong since the last call."""
        found = []
        for name, (pid, memory) in self.state().items():
            first_pid, first_memory = self.started.get(name, (pid, memory))
            if pid != first_pid or memory > first_memory + GROWTH_KIB_MAX:
                found.append(f"{name} has restarted" if pid != first_pid else f"{name} has grown to {memory >> 10} MiB")
                self.started[name] = (pid, memory)
        for log in self.directory.glob("log/*.log"):
            with log.open(errors="replace") as lines:
                lines.seek(min(self.offsets.get(log, 0), log.stat().st_size))
                found += {f"{log.stem}: {line.strip()[:300]}" for line in lines.readlines() if COMPLAINT.search(line)}
                self.offsets[log] = lines.tell()
        return found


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
        for name in names:
            self.api.send("DELETE", f"{path}/{name}?gracePeriodSeconds=1&propagationPolicy=Background")
        self.api.send("DELETE", f"/api/v1/namespaces/{NAMESPACE}/pods?labelSelector=app!=target&gracePeriodSeconds=1")
        if problems := self.programs.problems():
            self.fail("\n  ".join([*problems, *(f"after {sample['kind']} {describe(edits)}" for edits in batch)]))

    def try_kind(self, sample: Json, count: int) -> None:
        sample.setdefault("metadata", {})
        root = "/api/v1" if sample["apiVersion"] == "v1" else f"/apis/{sample['apiVersion']}"
        resources = self.api.send("GET", root)[1]["resources"]
        plural = next(one["name"] for one in resources if one["kind"] == sample["kind"] and "/" not in one["name"])
        path = f"{root}/namespaces/{NAMESPACE}/{plural}"
        schemas = self.api.send("GET", f"/openapi/v3{root}")[1]["components"]["schemas"]
        schema = next(schema for name, schema in schemas.items() if name.endswith(f".{sample['kind']}"))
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
    samples = yaml.safe_load(Path(__file__).with_name("samples.yaml").read_text())
    shell(SETUP)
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
