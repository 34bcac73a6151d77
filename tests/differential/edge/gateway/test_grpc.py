"""GRPCRoute."""

import json
import queue

import pytest

from .harness.api import Json
from .harness.backends import Backend, Port
from .harness.cluster import ACCEPTED, Cluster
from .harness.objects import grpc_match, listener, mirror, parent, route, rule, to
from .harness.traffic import Client, Request
from .harness.wait import LIMIT_S, until

A, B, C = (to(name, Port.GRPC) for name in "abc")
UNMATCHED = "UNIMPLEMENTED"


def call(method: str, **headers: str) -> Request:
    return Request(f"grpc://api.shop.test/{method}", headers)


CASES = {
    "exact method": (
        [rule(A, grpc_match("shop.Cart", "Add"), name="named"), rule(B, grpc_match("shop.Cart", "AddAll"))],
        {
            call("shop.Cart/Add"): "a",
            call("shop.Cart/AddAll"): "b",
            call("shop.Cart/Get"): UNMATCHED,
            call("shopXCart/Add"): UNMATCHED,
        },
    ),
    "service, then method, then headers": (
        [rule(A, grpc_match(headers={"v": "1"})), rule(B, grpc_match(method="AddAll")), rule(C, grpc_match("Cart"))],
        {call("Carts/Get", v="1"): "a", call("Carts/AddAll", v="1"): "b", call("Cart/AddAll", v="1"): "c"},
    ),
    "headers": (
        [
            rule(A, grpc_match(headers={"V": "1"}), grpc_match(headers={"v": "2"})),
            rule(B, grpc_match(headers={"v": "1", "w": "1"})),
        ],
        {call("x/y", v="1"): "a", call("x/y", v="2"): "a", call("x/y", v="1", w="1"): "b", call("x/y", w="1"): UNMATCHED},
    ),
    "whole names by expression": (
        [rule(A, grpc_match(r"shop\..*", "Get|List", type="RegularExpression"))],
        {call("shop.Cart/List"): "a", call("shop.Cart/GetAll"): UNMATCHED, call("my.shop.Cart/Get"): UNMATCHED},
    ),
    "over TLS": ([rule(B)], {"grpcs://api.shop.test/x/y": "b"}),
    "status of the backend": ([rule(A)], {Request("grpc://x/x/y", body="fail"): "DATA_LOSS"}),
}


@pytest.mark.parametrize("case", CASES)
def test_rules(cluster: Cluster, shared: Json, client: Client, case: str) -> None:
    rules, table = CASES[case]
    cluster.attach(route("api", shared, *rules, kind="GRPCRoute"))
    client.expect(table)


def test_listener_hostnames(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("a", hostname="api.shop.test"), listener("b", hostname="*.shop.test"))
    cluster.attach(*(route(name, parent(gateway, name), rule(to(name, Port.GRPC)), kind="GRPCRoute") for name in "ab"))
    hosts = {"api.shop.test": "a", "x.shop.test": "b", "x.y.shop.test": "b", "shop.test": UNMATCHED}
    cluster.client(gateway).expect({f"grpc://{host}/x/y": result for host, result in hosts.items()})


def test_stream_flows_both_ways_and_is_mirrored(
    cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend]
) -> None:
    cluster.attach(route("api", shared, rule(C, filters=[mirror(B)]), kind="GRPCRoute"))
    client.expect({call("Chat/Once"): "c"})
    until("the mirror has the call", lambda: backends["b"].received_at("/Chat/Once"))
    outgoing: queue.Queue[bytes | None] = queue.Queue()
    with client.channel(call("Chat/Talk")) as channel:
        incoming = channel.stream_stream("/Chat/Talk")(iter(outgoing.get, None), timeout=LIMIT_S)
        for message in ("one", "two"):
            outgoing.put(message.encode())
            assert json.loads(next(incoming))["body"] == message
        outgoing.put(None)
        assert not list(incoming)


def test_older_of_http_and_grpc_route_keeps_the_hostname(cluster: Cluster, shared: Json, client: Client) -> None:
    older = cluster.attach(route("a", shared, rule("a", "/web"), hosts=["api.shop.test"]))
    younger = cluster.create(route("b", shared, rule(B), hosts=["api.shop.test"], kind="GRPCRoute"))
    cluster.attach(route("c", shared, rule(C), hosts=["other.test"], kind="GRPCRoute"))
    cluster.expect_parent(younger, Accepted=False)
    client.expect({"http://api.shop.test/web": "a", "grpc://other.test/x/y": "c", call("x/y"): UNMATCHED})
    cluster.api.delete(older)
    cluster.expect_parent(younger, **ACCEPTED)
    client.expect({call("x/y"): "b"})
