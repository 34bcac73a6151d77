"""Sends one grown object to the cluster, as a dry run or for its whole life, and returns what that cost."""

import itertools
import json
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from http.client import HTTPException
from threading import Thread

from cluster import JSON, NAMESPACE, PROTOBUF, Api, Programs, load_samples
from growth import Sizes, grown, tenth
from meter import WINDOW_SECONDS, Costs, Ended, Meter, restart

# Both names have one length, as have the values of the label, so that they can be replaced in protobuf.
UNLIMITED = "no-quota"
LABEL, FIRST, UPDATED = "revision", b"revision-0", {PROTOBUF: b"revision-1", JSON: b"revision-2"}
ENCODING_NAMES = {JSON: "JSON", PROTOBUF: "protobuf"}
METADATA_ONLY = f"{JSON};as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
API_SERVER = "kube-apiserver"
CONFLICTS_MAX = 5
REMOVAL_SECONDS_MAX = 30
SAMPLES = load_samples()


@dataclass(frozen=True)
class Case:
    # An index into SAMPLES.
    sample: int
    sizes: Sizes
    namespace: str = NAMESPACE
    # That of the real creation.
    encoding: str = JSON
    is_dry: bool = False

    def __str__(self) -> str:
        sizes = " and ".join(f"{dimension} at {size} {dimension.unit}" for dimension, size in self.sizes)
        return f"{SAMPLES[self.sample]['kind']} {sizes}" + ("" if self.is_dry else f" in {self.namespace}")

    def tenth(self) -> "Case":
        return replace(self, sizes=tenth(self.sizes))

    def body(self, name: str) -> bytes:
        body = grown(SAMPLES[self.sample], self.sizes)
        labels = body["metadata"].get("labels", {}) | {LABEL: FIRST.decode()}
        body["metadata"] |= {"name": name, "labels": labels}
        return json.dumps(body, separators=(",", ":")).replace("NAME", name).encode()


class Result:
    """Each program's cost in its costliest step."""

    def __init__(self) -> None:
        self.costs: Costs = {}
        self.steps: dict[tuple[str, str], str] = {}
        # The message of the first refusal.
        self.refusal = ""
        self.faults: list[str] = []
        self.runaways: set[str] = set()

    def add(self, step: str, costs: Costs) -> None:
        for key, cost in costs.items():
            if cost >= self.costs.get(key, cost):
                self.costs[key], self.steps[key] = cost, step


class Trials:
    def __init__(self) -> None:
        self.api, self.programs = Api(), Programs()
        self.names = (f"x{number}" for number in itertools.count())
        self.collections = [self.api.collection(sample) for sample in SAMPLES]
        # The shortest wait for programs that act after a delay.
        self.patience = 0.0
        # A trial that has passed all these costs is cut short.
        self.enough: Costs = {}
        self.result = Result()

    def run(self, cases: list[Case]) -> Result:
        """The cases exist together, and differ only in their sizes."""
        self.result = result = Result()
        bodies = {name: case.body(name) for case, name in zip(cases, self.names, strict=False)}
        case = cases[0]
        try:
            if case.is_dry:
                (body,) = bodies.values()
                self.dry_run(f"{self.path(case, NAMESPACE)}?dryRun=All", body)
            else:
                self.live(case, bodies)
        except Ended as ended:
            result.faults.append(f"{ended} has ended")
            restart(self.programs, {str(ended)})
            self.remove(case, list(bodies))
        except TimeoutError:
            result.faults.append("a request got no answer")
            restart(self.programs, {API_SERVER})
            self.remove(case, list(bodies))
        if result.runaways:
            restart(self.programs, result.runaways)
        return result

    def is_enough(self, costs: Costs) -> bool:
        return bool(self.enough) and all(costs.get(key, 0) > cost for key, cost in self.enough.items())

    def dry_run(self, path: str, body: bytes) -> None:
        """Upstream takes minutes and gigabytes for some refusals, and goes on when its client has left."""
        if not self.enough:
            self.step("dry run", lambda: self.send("POST", path, body), None)
            return

        def post() -> None:
            with suppress(OSError, HTTPException):
                self.api.exchange("POST", path, body)

        meter, request = Meter(), Thread(target=post)
        request.start()
        while request.is_alive() and not self.is_enough(meter.costs()):
            request.join(WINDOW_SECONDS)
        self.result.add("dry run", meter.costs())
        self.result.runaways = {API_SERVER} if request.is_alive() else set()

    def path(self, case: Case, namespace: str) -> str:
        return self.collections[case.sample].replace(f"/{NAMESPACE}/", f"/{namespace}/")

    def send(self, method: str, path: str, body: bytes, encoding: str = JSON, accept: str = JSON) -> tuple[int, bytes]:
        code, answer = self.api.exchange(method, path, body, encoding, accept)
        if code >= 500 and b"too large" not in answer and b"larger than max" not in answer:
            self.result.faults.append(f"{method} returned {code}: {answer[:200]!r}")
        elif code >= 400 and not self.result.refusal:
            self.result.refusal = json.loads(answer)["message"] if accept == JSON else answer.decode(errors="replace")
        return code, answer

    def step(self, name: str, act: Callable[[], object], at_least: float | None) -> None:
        """Does not wait for the cluster if `at_least` is `None`."""
        meter = Meter()
        try:
            act()
            if at_least is not None and not self.result.runaways:
                self.result.runaways = meter.settle(at_least + self.patience)
        finally:
            self.result.add(name, meter.costs())

    def live(self, case: Case, bodies: dict[str, bytes]) -> None:
        """Rehearses the creation in the other namespace and encoding. Then creates, updates in both encodings, and deletes."""
        other = UNLIMITED if case.namespace == NAMESPACE else NAMESPACE
        path, rehearsal = self.path(case, case.namespace), f"{self.path(case, other)}?dryRun=All"
        sent = {JSON: list(bodies.values()), PROTOBUF: []}

        def moved(body: bytes, source: str, target: str) -> bytes:
            return body.replace(source.encode(), target.encode())

        def rehearse(encoding: str, body: bytes) -> None:
            code, answer = self.send("POST", rehearsal, moved(body, NAMESPACE, other), encoding, PROTOBUF)
            if encoding == JSON and code == 201:
                sent[PROTOBUF].append(moved(answer, other, NAMESPACE))

        def create() -> None:
            for body in sent[case.encoding]:
                self.send("POST", path, moved(body, NAMESPACE, case.namespace), case.encoding)

        for encoding in {JSON: [JSON, PROTOBUF], PROTOBUF: [JSON]}[case.encoding]:
            for body in sent[encoding]:
                self.step(f"dry run in {ENCODING_NAMES[encoding]}", partial(rehearse, encoding, body), None)
        if self.is_enough(self.result.costs):
            return
        self.step(f"creation in {ENCODING_NAMES[case.encoding]}", create, 0.4 if path.endswith("/pods") else 0)
        for encoding in UPDATED:
            if not self.is_enough(self.result.costs):
                self.update([f"{path}/{name}" for name in bodies], encoding)
        self.step("deletion", lambda: self.remove(case, list(bodies)), 0)

    def update(self, paths: list[str], encoding: str) -> None:
        """Changes a label. A conflict with a controller repeats the request in a new step."""

        def put(changed: dict[str, bytes]) -> None:
            for path, body in changed.items():
                code, _ = self.send("PUT", path, body, encoding, encoding)
                paths.extend([path] if code == 409 else [])

        for _ in range(CONFLICTS_MAX):
            changed = {}
            while paths:
                code, body = self.api.exchange("GET", path := paths.pop(), None, accept=encoding)
                if code == 200:
                    changed[path] = body.replace(UPDATED[PROTOBUF], FIRST).replace(FIRST, UPDATED[encoding])
            if changed:
                self.step(f"update in {ENCODING_NAMES[encoding]}", partial(put, changed), 0)

    def remove(self, case: Case, names: list[str]) -> None:
        """Does not repeat a deletion that is under way, so that a slow machine does not cost more requests."""
        path, pods = self.path(case, case.namespace), f"/api/v1/namespaces/{case.namespace}/pods"
        for name in names:
            _, answer = self.api.exchange("DELETE", f"{path}/{name}?gracePeriodSeconds=1&propagationPolicy=Background", None)
            if b'"finalizers":[' in answer:
                self.api.exchange("PATCH", f"{path}/{name}", b'{"metadata":{"finalizers":null}}', "application/merge-patch+json")
        selected, deadline, pause = f"{pods}?labelSelector=app!=target", time.monotonic() + REMOVAL_SECONDS_MAX, 0.1
        # A controller may have made more pods before it saw the deletion.
        while left := json.loads(self.api.exchange("GET", selected, None, accept=METADATA_ONLY)[1]).get("items"):
            is_late = time.monotonic() > deadline
            for pod in (one["metadata"] for one in left):
                if is_late or pod.get("deletionGracePeriodSeconds", 2) > 1:
                    self.api.exchange("DELETE", f"{pods}/{pod['name']}?gracePeriodSeconds={0 if is_late else 1}", None)
            if is_late:
                break
            time.sleep(pause := pause * 1.5)
