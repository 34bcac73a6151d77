"""How routes attach to listeners, and what their status says."""

import pytest

from .harness.api import Json
from .harness.backends import ADDRESS, Port
from .harness.cluster import ACCEPTED, Cluster, age
from .harness.objects import FROM_ALL, FROM_RED, HOME, listener, namespace, parent, redirect, ref, route, rule, to
from .harness.traffic import Client
from .harness.wait import until


@pytest.mark.parametrize(
    ("kind", "section", "port", "reason"),
    [
        ("HTTPRoute", "missing", None, "NoMatchingParent"),
        ("HTTPRoute", None, 81, "NoMatchingParent"),
        ("HTTPRoute", "http-80", 8080, "NoMatchingParent"),
        ("TLSRoute", "missing", None, "NoMatchingParent"),
        ("HTTPRoute", "tls-8443", None, "NotAllowedByListeners"),
        ("GRPCRoute", "tcp-7", None, "NotAllowedByListeners"),
        ("TLSRoute", "http-80", None, "NotAllowedByListeners"),
        ("TLSRoute", "https-443", None, "NotAllowedByListeners"),
        ("TCPRoute", "http-80", None, "NotAllowedByListeners"),
        ("UDPRoute", "tcp-7", None, "NotAllowedByListeners"),
    ],
)
def test_unsuitable_parent(cluster: Cluster, shared: Json, kind: str, section: str | None, port: int | None, reason: str) -> None:
    backend = to("a", Port[kind.removesuffix("Route")])
    web = route("web", parent(shared, section, port), rule(backend), hosts=["x.test"] if kind == "TLSRoute" else [], kind=kind)
    cluster.expect_parent(cluster.create(web), Accepted=f"False/{reason}", ResolvedRefs=True)
    until("no route is counted", lambda: {one["attachedRoutes"] for one in cluster.status(shared).get("listeners", [])} == {0})


def test_port_and_section_select_listeners(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("a", parent(shared, port=8080), rule("a")), route("b", parent(shared, "http-80", 80), rule("b")))
    client.expect({"http://x:8080": "a", "http://x": "b", "https://x": 404})
    for name, count in {"http-80": 1, "http-8080": 1, "https-443": 0}.items():
        cluster.expect_listener(shared, name, attachedRoutes=count)


def test_allowed_namespaces(cluster: Cluster) -> None:
    not_red = {"matchExpressions": [{"key": "team", "operator": "NotIn", "values": ["red"]}]}
    allowed = {
        "same": None,
        "all": FROM_ALL,
        "red": FROM_RED,
        "not-red": {"namespaces": {"from": "Selector", "selector": not_red}},
    }
    gateway = cluster.gateway(*(listener(name, hostname=name, allowedRoutes=routes) for name, routes in allowed.items()))
    cluster.attach(*(route(f"{team}/web", gateway, rule("a", f"/{team}")) for team in (HOME, "red", "blue")))
    admitted = {"same": [HOME], "all": [HOME, "red", "blue"], "red": ["red"], "not-red": [HOME, "blue"]}
    client = cluster.client(gateway)
    for name, teams in admitted.items():
        cluster.expect_listener(gateway, name, attachedRoutes=len(teams))
        client.expect({f"http://{name}/{team}": "a" if team in teams else 404 for team in admitted["all"]})

    moving = cluster.create(
        namespace("moving"), route("moving/web", parent(gateway, "red"), rule(None, filters=[redirect(port=1)]))
    )
    for team, accepted, result in [("red", "True/Accepted", 302), ("blue", "False/NotAllowedByListeners", 404)]:
        cluster.api.patch(namespace("moving"), metadata={"labels": {"team": team}})
        cluster.expect_parent(moving, Accepted=accepted, ResolvedRefs=True)
        client.expect({"http://red/": result})


def test_each_gateway_has_its_own_routes_and_status_entry(cluster: Cluster, shared: Json, client: Client) -> None:
    second = cluster.gateway(listener("http"))
    both = cluster.create(route("both", [shared, second], rule("a", "/both")))
    cluster.attach(route("first", shared, rule("b")), route("second", second, rule("c")))
    for gateway, own in [(shared, "b"), (second, "c")]:
        cluster.expect_parent(both, parent(gateway), **ACCEPTED)
        cluster.client(gateway).expect({"/both": "a", "/": own})
    Client(ADDRESS).expect({"/both": 404})
    cluster.api.patch(both, spec={"parentRefs": [parent(second)]})
    cluster.expect_parent(both, parentRef=both["spec"]["parentRefs"][1])
    client.expect({"/both": "b"})
    cluster.api.patch(both, spec={"parentRefs": []})
    until("the last entry is removed", lambda: not cluster.status(both)["parents"])


def test_status_follows_the_generation_and_keeps_the_rest(cluster: Cluster, shared: Json) -> None:
    web = cluster.attach(route("web", [ref(shared["metadata"]["name"]), ref("foreign")], rule("a")))
    (ours,) = cluster.status(web)["parents"]
    assert ours["parentRef"] == web["spec"]["parentRefs"][0]
    foreign = ours | {"controllerName": "shop.test/other", "parentRef": web["spec"]["parentRefs"][1]}
    cluster.api.patch(web, status={"parents": [foreign, ours]})
    age(web)
    cluster.api.patch(web, spec={"rules": [rule("b")]})
    cluster.expect_parent(web, conditions=[one | {"observedGeneration": 2} for one in ours["conditions"]])
    assert foreign in cluster.status(web)["parents"]
