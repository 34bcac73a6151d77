"""Backend references of all route kinds: weights, invalid ones, ReferenceGrants, endpoints and protocols."""

from dataclasses import dataclass

import pytest
from websockets.sync.client import connect

from .harness.api import Json
from .harness.backends import ADDRESS, Backend, Port
from .harness.cluster import ACCEPTED, Cluster
from .harness.objects import grant, ref, route, rule, service, to
from .harness.traffic import CLOSED, SILENCE, Client
from .harness.wait import LIMIT_S, until


@dataclass
class Kind:
    name: str
    port: Port
    url: str
    failure: object

    def route(self, gateway: Json, *refs: Json) -> Json:
        hosts = ["x.test"] if self.name == "TLSRoute" else []
        return route("web", gateway, rule([{"port": self.port, **one} for one in refs]), hosts=hosts, kind=self.name)


KINDS = [
    Kind("HTTPRoute", Port.HTTP, "http://x.test", 500),
    Kind("GRPCRoute", Port.GRPC, "grpc://x.test/x/y", "UNAVAILABLE"),
    Kind("TLSRoute", Port.TLS, "tls://x.test:8443", CLOSED),
    Kind("TCPRoute", Port.TCP, "tcp://:7", CLOSED),
    Kind("UDPRoute", Port.UDP, "udp://:7", SILENCE),
]
each_kind = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.name)


@each_kind
def test_weights(cluster: Cluster, shared: Json, client: Client, kind: Kind) -> None:
    cluster.attach(kind.route(shared, ref("c", weight=0), ref("a", weight=4), ref("b")))
    client.expect_shares(kind.url, {"a": 0.8, "b": 0.2})


# Without UDP, where each dropped datagram would cost a timeout.
@pytest.mark.parametrize("kind", KINDS[:-1], ids=lambda kind: kind.name)
def test_invalid_backend_keeps_its_share(cluster: Cluster, shared: Json, client: Client, kind: Kind) -> None:
    cluster.create(kind.route(shared, ref("c"), ref("missing")))
    until("the route is served", lambda: client.send(kind.url)["result"] == "c")
    client.expect_shares(kind.url, {"c": 0.5, kind.failure: 0.5}, total=50)


@each_kind
@pytest.mark.parametrize(
    ("backend", "reason"), [(ref("missing"), "BackendNotFound"), (ref("a", group="shop.test", kind="Bucket"), "InvalidKind")]
)
def test_invalid_backend(cluster: Cluster, shared: Json, client: Client, kind: Kind, backend: Json, reason: str) -> None:
    cluster.expect_parent(cluster.create(kind.route(shared, backend)), Accepted="True/Accepted", ResolvedRefs=f"False/{reason}")
    client.expect({kind.url: kind.failure})


@each_kind
def test_grant_admits_a_backend_until_it_is_deleted(cluster: Cluster, shared: Json, client: Client, kind: Kind) -> None:
    web = cluster.create(kind.route(shared, ref("red/b")))
    cluster.expect_parent(web, Accepted=True, ResolvedRefs="False/RefNotPermitted")
    permit = cluster.create(grant("red/permit", kind.name, "Service"))
    cluster.expect_parent(web, **ACCEPTED)
    client.expect({kind.url: "b"})
    cluster.api.delete(permit)
    cluster.expect_parent(web, ResolvedRefs="False/RefNotPermitted")
    client.expect({kind.url: kind.failure})


def test_grant_must_match_in_every_field(cluster: Cluster, shared: Json, client: Client) -> None:
    wrong = {"from": {"group": "x.test", "kind": "GRPCRoute", "namespace": "blue"}, "to": {"group": "x.test", "kind": "Secret"}}
    for side, fields in wrong.items():
        for key, value in fields.items():
            near_miss = grant(f"red/{side}-{key}", "HTTPRoute", "Service")
            near_miss["spec"][side][0][key] = value
            cluster.create(near_miss)
    cluster.create(grant("misplaced", "HTTPRoute", "Service"), grant("red/only-b", "HTTPRoute", "Service", "b"))
    web = cluster.create(route("web", shared, rule("red/a", "/a"), rule("red/b")))
    client.expect({"/": "b", "/a": 500})
    cluster.expect_parent(web, Accepted=True, ResolvedRefs="False/RefNotPermitted")


def test_rule_without_backends_fails(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("web", shared, rule(None, "/omitted"), rule([], "/empty"), rule(to("a", weight=0), "/zero"), rule("a")))
    client.expect({"/": "a", "/omitted": 500, "/empty": 500, "/zero": {500, 503}})


@pytest.mark.parametrize("spec", [{}, {"clusterIP": "None"}], ids=["cluster IP", "headless"])
def test_service_and_endpoints_are_followed(
    cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend], spec: Json
) -> None:
    late, endpoints = service("late", backends["a"], **spec)
    web = cluster.create(route("web", shared, rule("late")))
    cluster.expect_parent(web, ResolvedRefs="False/BackendNotFound")
    empty = endpoints | {"addressType": "IPv6", "endpoints": None, "metadata": endpoints["metadata"] | {"name": "late-6"}}
    cluster.create(late, empty)
    cluster.expect_parent(web, **ACCEPTED)
    client.expect({"/": 503})
    cluster.create(endpoints)
    client.expect({"/": "a"})
    cluster.api.patch(endpoints, ports=service("late", backends["b"])[1]["ports"])
    client.expect({"/": "b"})
    cluster.api.patch(endpoints, endpoints=[{"addresses": [ADDRESS], "conditions": {"ready": False}}])
    client.expect({"/": 503})
    cluster.api.delete(late)
    cluster.expect_parent(web, ResolvedRefs="False/BackendNotFound")
    client.expect({"/": 500})


def test_app_protocol_selects_h2c(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("web", shared, rule(to("a", Port.H2C), "/2"), rule("a", "/1.1")))
    client.expect(
        {f"{scheme}://x/{version}": {"protocol": f"HTTP/{version}"} for scheme in ("http", "h2c") for version in ("1.1", "2")}
    )


def test_websocket(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("web", shared, rule(to("a", Port.WEBSOCKET), "/socket"), rule("c", "/ready")))
    client.expect({"/ready": "c"})
    with connect("ws://x.test/socket", sock=client.connect(80)) as websocket:
        for message in ("text", bytes(range(256)) * 400):
            websocket.send(message)
            assert websocket.recv(LIMIT_S) == message
