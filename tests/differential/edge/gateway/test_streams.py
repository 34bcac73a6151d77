"""TLSRoute, TCPRoute and UDPRoute."""

import json
import random
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from .harness import pki
from .harness.api import Json
from .harness.backends import Port
from .harness.cluster import HEALTHY, Cluster, age
from .harness.objects import listener, parent, route, rule, terminate, tls_policy, to
from .harness.traffic import CLOSED, Client, Request
from .harness.wait import LIMIT_S

each_protocol = pytest.mark.parametrize("protocol", ["tcp", "udp"])


def tls_route(name: str, parents: Json, *hosts: str, port: Port = Port.TLS) -> Json:
    return route(name, parents, rule(to(name, port)), hosts=hosts, kind="TLSRoute")


def port_route(protocol: str, name: str, parents: Json) -> Json:
    return route(name, parents, rule(to(name, Port[protocol.upper()])), kind=f"{protocol.upper()}Route")


def test_server_name_selects_listener_and_route(cluster: Cluster) -> None:
    hostnames = {1001: "www.shop.test", 1002: "*.shop.test", 1003: "*.test", 1004: None}
    gateway = cluster.gateway(*(listener(f"tls-{port}", "TLS", port, hostname=name) for port, name in hostnames.items()))
    cluster.attach(
        tls_route("a", gateway, "*.test"), tls_route("b", gateway, "*.eu.shop.test"), tls_route("c", gateway, "m.eu.shop.test")
    )
    by_port = {
        "www.shop.test": ["a", "a", "a", "a"],
        "x.y.eu.shop.test": [CLOSED, "b", "b", "b"],
        "m.eu.shop.test": [CLOSED, "c", "c", "c"],
        "shop.test": [CLOSED, CLOSED, "a", "a"],
        "shop.example": [CLOSED, CLOSED, CLOSED, CLOSED],
    }
    cluster.client(gateway).expect(
        {f"tls://{host}:{port}": result for host, row in by_port.items() for port, result in zip(hostnames, row, strict=True)}
    )
    outside = cluster.create(route("outside", parent(gateway, port=1001), rule("a"), hosts=["x.test"], kind="TLSRoute"))
    cluster.expect_parent(outside, Accepted="False/NoMatchingListenerHostname")
    cluster.expect_listener(gateway, "tls-1001", attachedRoutes=1)


def test_termination_and_passthrough_share_a_port(cluster: Cluster) -> None:
    gateway = cluster.gateway(
        listener("end", "TLS", hostname="*.shop.test", tls=terminate()), listener("pass", "TLS", hostname="b.test")
    )
    cluster.create(tls_policy("c", "c"))
    cluster.attach(
        tls_route("a", gateway, "a.shop.test", port=Port.TCP),
        tls_route("b", gateway, "b.test"),
        tls_route("c", gateway, "c.shop.test"),
    )
    cluster.expect_listener(gateway, "end", **HEALTHY, attachedRoutes=2)
    cluster.expect_listener(gateway, "pass", **HEALTHY, attachedRoutes=1, kinds=["TLSRoute"])
    cluster.client(gateway).expect(
        {
            "tls://a.shop.test": {"result": "a", "certificate": "site", "sni": None},
            Request("tls://b.test", identity=pki.CLIENT): {
                "result": "b",
                "certificate": "backend",
                "sni": "b.test",
                "client": "client",
            },
            "tls://c.shop.test": {"result": "c", "certificate": "site", "sni": "backend.test"},
            "tls://other.test": CLOSED,
        }
    )


@each_protocol
def test_port_and_section_select_the_listener(cluster: Cluster, shared: Json, client: Client, protocol: str) -> None:
    cluster.attach(
        port_route(protocol, "a", parent(shared, port=7)), port_route(protocol, "b", parent(shared, f"{protocol}-9", 9))
    )
    client.expect({f"{protocol}://:7": "a", f"{protocol}://:9": "b"})


@each_protocol
def test_oldest_route_gets_all_traffic(cluster: Cluster, shared: Json, client: Client, protocol: str) -> None:
    older = cluster.attach(port_route(protocol, "c", parent(shared, f"{protocol}-7")))
    age(older)
    cluster.attach(port_route(protocol, "a", shared))
    cluster.expect_listener(shared, f"{protocol}-7", attachedRoutes=2)
    client.expect({f"{protocol}://:9": "a"})
    client.expect_shares(f"{protocol}://:7", {"c": 1}, total=20)
    cluster.api.delete(older)
    client.expect({f"{protocol}://:7": "a"})


def test_tcp_connection_survives_a_change_and_a_half_close(cluster: Cluster, shared: Json, client: Client) -> None:
    stream = cluster.attach(port_route("tcp", "b", shared))
    client.expect({"tcp://:7": "b"})
    data = random.Random(0).randbytes(1 << 20)
    with client.connect(7) as connection, connection.makefile("rb") as reader, ThreadPoolExecutor() as pool:
        reader.readline()
        cluster.api.patch(stream, spec={"rules": [rule(to("c", Port.TCP))]})
        client.expect({"tcp://:7": "c"})
        echoed = pool.submit(reader.read)
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        assert echoed.result() == data + b"end"


def test_udp_flow_keeps_its_source_and_datagram_sizes(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(port_route("udp", "b", shared))
    client.expect({"udp://:7": "b"})
    sources = set()
    with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        datagrams.settimeout(LIMIT_S)
        datagrams.connect((client.address, 7))
        for size in (1, 0, 1400, 9000):
            datagrams.send(b"x" * size)
            echo = json.loads(datagrams.recv(65536))
            assert len(echo["body"]) == size
            sources.add(tuple(echo["peer"]))
    assert len(sources) == 1
