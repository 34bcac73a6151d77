"""The same routes attach to a Gateway of each proxy. Each round changes some of them and compares the answers."""

import json
import os
import subprocess
from collections import Counter
from collections.abc import Iterator

import pytest

from ..harness import pki
from ..harness.api import Api, Json
from ..harness.backends import Backend, Port
from ..harness.cluster import Cluster
from ..harness.objects import gateway_class, listener, namespace, parent, request_headers, route, rule, secret, service, to
from ..harness.traffic import Client, Request
from ..harness.wait import STARTUP_LIMIT_S
from .departures import explain
from .generate import PORTS, Generator
from .model import candidates, comparable, decide, outcome

SEED = int(os.environ.get("KEELSON_SEED", "1"))
NAMESPACE = "compared"
MARKER_PORTS = {"HTTPRoute": 7011, "GRPCRoute": 7012}
QUICK_ROUNDS, LONG_ROUNDS = 3, 40
ROUTES, CHANGED_ROUTES = 7, 3
REQUESTS = {"HTTPRoute": 150, "GRPCRoute": 50}


@pytest.fixture(scope="module")
def traefik(api: Api, backends: dict[str, Backend]) -> Iterator[Client]:
    cluster = Cluster(api)
    cluster.create(
        namespace(NAMESPACE), secret(f"{NAMESPACE}/site", pki.SITE), gateway_class("traefik", "traefik.io/gateway-controller")
    )
    for name, backend in backends.items():
        cluster.create(*service(f"{NAMESPACE}/{name}", backend))
    command = [
        os.environ["TRAEFIK"],
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        f"--providers.kubernetesgateway.namespaces={NAMESPACE}",
        "--providers.providersthrottleduration=10ms",
        *(f"--entrypoints.p{port}.address=127.0.0.1:{port}" for kind in PORTS for port in (*PORTS[kind], MARKER_PORTS[kind])),
    ]
    with open(f"{os.environ['KEELSON_DIR']}/log/traefik.log", "w") as log:
        process = subprocess.Popen(command, env={"KUBECONFIG": os.environ["KUBECONFIG"]}, stdout=log, stderr=log)
    yield Client("127.0.0.1")
    process.kill()
    process.wait()


class Comparison:
    def __init__(self, cluster: Cluster, traefik: Client, kind: str) -> None:
        self.cluster, self.traefik, self.kind = cluster, traefik, kind
        self.generator = Generator(SEED, kind)
        self.listeners = self.generator.listeners()
        self.gateways = [
            cluster.gateway(*self.listeners, name=f"{NAMESPACE}/{name}-{kind.lower()}", gatewayClassName=name)
            for name in ("keelson", "traefik")
        ]
        self.keelson = cluster.client(self.gateways[0])
        self.routes: dict[int, Json] = {}
        self.counts: Counter[str] = Counter()

    def _store(self, item: Json) -> Json:
        if self.cluster.api.get(item):
            return self.cluster.api.patch(item, spec={"hostnames": None} | item["spec"])
        return self.cluster.create(item)

    def change(self, number: int) -> None:
        """Changes the objects, and waits until both proxies serve a marker that was written after them."""
        random, api = self.generator.random, self.cluster.api
        if random.random() < 0.5:
            self.listeners = self.generator.listeners()
        marker = listener("marker", port=MARKER_PORTS[self.kind], hostname=f"round-{number}.invalid")
        for gateway in self.gateways:
            api.patch(gateway, spec={"listeners": [*self.listeners, marker]})
        for index in random.sample(range(ROUTES), CHANGED_ROUTES if self.routes else ROUTES):
            item = self.generator.route(f"{NAMESPACE}/route-{index}", self.gateways, self.listeners)
            if random.random() < 0.3:
                api.delete(item)
            self.routes[index] = self._store(item)
        port = Port[self.kind.removesuffix("Route")]
        only = (
            "=/marker.RoundMarker/CurrentRound"
            if port == Port.HTTP
            else {"method": {"service": "marker.RoundMarker", "method": "CurrentRound"}}
        )
        marking = rule(to("a", port), only, filters=[request_headers(set={"round": str(number)})])
        self._store(route(f"{NAMESPACE}/marker", [parent(one, "marker") for one in self.gateways], marking, kind=self.kind))
        url = f"{port.name.lower()}://{marker['hostname']}:{marker['port']}/marker.RoundMarker/CurrentRound"
        for client in (self.keelson, self.traefik):
            client.expect({url: {"> round": str(number)}}, STARTUP_LIMIT_S)

    def request(self) -> Request:
        """Prefers requests that match a rule."""
        drawn = [self.generator.request() for _ in range(3)]
        return next((one for one in drawn if candidates(self.listeners, list(self.routes.values()), one)), drawn[0])

    def compare(self, request: Request) -> str | None:
        """Returns a description if Keelson departs from the specification, or Traefik does in an unknown way."""
        self.counts["requests"] += 1
        routes = list(self.routes.values())
        decision = decide(self.listeners, routes, request)
        if not decision:
            self.counts["left open by the specification"] += 1
            return None
        expected = outcome(decision.winner, request)
        ours, theirs = (comparable(client.send(request)) for client in (self.keelson, self.traefik))
        if ours == theirs == expected:
            self.counts["same, matched" if decision.winner else "same, unmatched"] += 1
            return None
        if ours == expected and (departures := explain(self.listeners, routes, decision, request, theirs)):
            self.counts["different"] += 1
            self.counts.update(f"Traefik {departure}" for departure in departures)
            return None
        rules = "".join(f"\n  {one.rank} {json.dumps(one.rule)}" for one in decision.candidates)
        return f"{request}\nspecified: {expected}\nKeelson:   {ours}\nTraefik:   {theirs}\nmatching rules:{rules}"


@pytest.mark.parametrize("kind", PORTS)
def test_same_answers(
    cluster: Cluster, traefik: Client, pytestconfig: pytest.Config, capsys: pytest.CaptureFixture[str], kind: str
) -> None:
    comparison = Comparison(cluster, traefik, kind)
    for number in range(LONG_ROUNDS if pytestconfig.getoption("long") else QUICK_ROUNDS):
        comparison.change(number)
        faults = [fault for _ in range(REQUESTS[kind]) if (fault := comparison.compare(comparison.request()))]
        if faults:
            pytest.fail(
                "\n\n".join([f"seed {SEED}, round {number}: {len(faults)} faults", str(comparison.listeners), *faults[:3]])
            )
    with capsys.disabled():
        print(f"\n{kind}, seed {SEED}", *(f"{count:7} {name}" for name, count in comparison.counts.most_common()), sep="\n")
    assert comparison.counts["same, matched"] > comparison.counts["different"], "too few requests confirm the model"
