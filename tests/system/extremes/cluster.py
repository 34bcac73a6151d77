"""The cluster under test: a tenant's namespace, its client, and the programs' state."""

import base64
import http.client
import json
import os
import re
import ssl
import subprocess
import tempfile
from pathlib import Path

import yaml

from variants import Json

NAMESPACE = "extremes"
JSON = "application/json"
PROTOBUF = "application/vnd.kubernetes.protobuf"
GROWTH_KIB_MAX = 512 << 10
SETUP = """
kubectl create namespace {0}
kubectl config set-context --current --namespace {0}
kubectl create rolebinding tenant --clusterrole admin --user tenant
head -c 100000 /dev/zero | tr '\\0' a | kubectl create secret generic large --from-file a=/dev/stdin
kubectl create deployment target --image keelson.local/web:1 --port 80
kubectl set resources deployment target --requests cpu=1m
kubectl expose deployment target
kubectl rollout status deployment target --timeout 180s
"""
COMPLAINT = re.compile(r"panicked at|set aside|cannot decode")


def load_samples() -> list[Json]:
    return [{"metadata": {}} | sample for sample in yaml.safe_load(Path(__file__).with_name("samples.yaml").read_text())]


def root_of(sample: Json) -> str:
    return "/api/v1" if sample["apiVersion"] == "v1" else f"/apis/{sample['apiVersion']}"


def prepare(*namespaces: str) -> None:
    for namespace in namespaces:
        shell(SETUP.format(namespace))
    # A tenant without a quota can fill any cluster.
    shell(f"kubectl create quota tenant --namespace {NAMESPACE} --hard count/pods=40")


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

    def exchange(self, method: str, path: str, body: bytes | None, encoding: str = JSON, accept: str = JSON) -> tuple[int, bytes]:
        connection = http.client.HTTPSConnection(self.address, context=self.tls, timeout=120)
        connection.request(method, path, body, {"Content-Type": encoding, "Accept": accept, "Impersonate-User": "tenant"})
        response = connection.getresponse()
        return response.status, response.read()

    def send(self, method: str, path: str, body: Json = None) -> tuple[int, Json]:
        code, answer = self.exchange(method, path, None if body is None else json.dumps(body).encode())
        return code, json.loads(answer)

    def collection(self, sample: Json) -> str:
        resources = self.send("GET", root_of(sample))[1]["resources"]
        plural = next(one["name"] for one in resources if one["kind"] == sample["kind"] and "/" not in one["name"])
        return f"{root_of(sample)}/namespaces/{NAMESPACE}/{plural}"

    def describe(self, sample: Json) -> tuple[str, Json, Json]:
        """The path of the sample's collection, its schema, and the schemas to which that refers."""
        schemas = self.send("GET", f"/openapi/v3{root_of(sample)}")[1]["components"]["schemas"]
        schema = next(schema for name, schema in schemas.items() if name.endswith(f".{sample['kind']}"))
        return self.collection(sample), schema, schemas

    def remove(self, collection: str, names: list[str]) -> None:
        """Deletes objects, and the pods that they have made."""
        for name in names:
            self.exchange("DELETE", f"{collection}/{name}?gracePeriodSeconds=1&propagationPolicy=Background", None)
        namespace = collection.split("/")[-2]
        self.exchange("DELETE", f"/api/v1/namespaces/{namespace}/pods?labelSelector=app!=target&gracePeriodSeconds=1", None)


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
