"""Which rule of which HTTPRoute answers a request."""

import pytest

from .harness.api import Json
from .harness.cluster import Cluster, age
from .harness.objects import listener, match, parent, route, rule
from .harness.traffic import Client, Request

GOLD, EU = {"tier": "gold"}, {"zone": "eu"}
CASES = {
    "no matches": ([rule("a")], {"/": "a", "/any/path?q": {"result": "a", "path": "/any/path?q"}}),
    "exact path": (
        [rule("a", "=/cart"), rule("b", "=/list/")],
        {"/cart": "a", "/cart?x=1": "a", "/list/": "b", "/cart/": 404, "/cart/1": 404, "/Cart": 404, "/list": 404, "/": 404},
    ),
    "prefix of whole segments": (
        [rule("a", "/cart"), rule("b", "/list/")],
        {"/cart": "a", "/cart/": "a", "/cart/1/2": "a", "/list": "b", "/carts": 404, "/x/cart": 404, "/CART": 404},
    ),
    "escaped path": ([rule("a", "/a%20b"), rule("b", "=/c%C3%A9")], {"/a%20b/x%2Fy": {"path": "/a%20b/x%2Fy"}, "/c%C3%A9": "b"}),
    "exact path, then longest prefix": (
        [rule("a", "/"), rule("b", "/x"), rule("c", "/x/y"), rule("a", "=/x/y")],
        {"/z": "a", "/x/z": "b", "/x/y/z": "c", "/x/y": "a"},
    ),
    "any match of a rule": ([rule("a", "/x", match(headers=GOLD))], {"/x": "a", Request("/y", GOLD): "a", "/y": 404}),
    "headers": (
        [rule("a", match(headers={"Tier": "gold"})), rule("b", match(headers=GOLD | EU))],
        {
            Request("/", {"TIER": "gold"}): "a",
            Request("/", GOLD | EU): "b",
            Request("/", EU): 404,
            Request("/", {"tier": "Gold"}): 404,
        },
    ),
    "first of equivalent header names": (
        [rule("a", match(headers={"tier": "gold", "Tier": "iron"}))],
        {Request("/", GOLD): "a", Request("/", {"tier": "iron"}): 404},
    ),
    "query": (
        [rule("a", match(query=GOLD)), rule("b", match(query=GOLD | EU)), rule("c", match(query={"Tier": "gold"}))],
        {"/?x&tier=gold": "a", "/?zone=eu&tier=gold": "b", "/?Tier=gold": "c", "/?tier=golden": 404, "/?zone=eu": 404},
    ),
    "first of repeated query parameters": (
        [rule("a", match(query=GOLD))],
        {"/?tier=gold&tier=x": "a", "/?tier=x&tier=gold": 404},
    ),
    "method": (
        [rule("a", match(method="GET")), rule("b", match(method="POST"))],
        {"/": "a", Request("/", method="POST", body="text"): {"result": "b", "body": "text"}, Request("/", method="HEAD"): 404},
    ),
    "path, then method, then headers, then query": (
        [rule("a", match(query=GOLD | EU)), rule("b", match(headers=GOLD)), rule("c", match(method="PUT")), rule("a", "/x")],
        {
            "/?tier=gold&zone=eu": "a",
            Request("/?tier=gold&zone=eu", GOLD): "b",
            Request("/", GOLD, "PUT"): "c",
            Request("/x", GOLD, "PUT"): "a",
        },
    ),
    "first of equal rules": ([rule("b", match(headers=EU)), rule("a", match(headers=GOLD))], {Request("/", GOLD | EU): "b"}),
    "named rules": ([rule("a", "/x", name="first"), rule("b", "/y")], {"/x": "a", "/y": "b"}),
    "whole path by expression": (
        [rule("a", "~/id/[0-9]+|/new")],
        {"/id/12?x": "a", "/new": "a", "/id/12x": 404, "/x/id/12": 404, "/x/new": 404, "/ID/12": 404},
    ),
    "whole values by expression": (
        [rule("a", match(headers={"v": "~[0-9]+"})), rule("b", match(query={"v": "~x|y"}))],
        {Request("/", {"v": "12"}): "a", Request("/", {"v": "v12"}): 404, "/?v=y": "b", "/?v=xy": 404},
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_rules(cluster: Cluster, shared: Json, client: Client, case: str) -> None:
    rules, table = CASES[case]
    cluster.attach(route("web", shared, *rules))
    client.expect(table)


def test_every_http_version_and_port_is_served(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("web", shared, rule("a")))
    client.expect({f"{scheme}://{host}": "a" for scheme in ("http", "h2c", "https", "h2") for host in ("x.test", client.address)})
    client.expect({"http://x.test:8080": {"> host": "x.test:8080"}})


def test_hostname_outranks_path_across_routes(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(
        route("any", shared, rule("c", "=/x/y", "/any")),
        route("wild", shared, rule("b", "/x/y", "/wild"), hosts=["*.shop.test"]),
        route("www", shared, rule("a", "/x"), hosts=["www.shop.test", "*.eu.shop.test"]),
        route("www-gold", shared, rule("c", match("/x", GOLD)), hosts=["www.shop.test"]),
    )
    client.expect(
        {
            "/x/y": "a",
            "/wild": "b",
            "/any": "c",
            Request("/x", GOLD): "c",
            "http://m.eu.shop.test/x/y": "a",
            "http://m.us.shop.test/x/y": "b",
            "http://shop.test/x/y": "c",
            Request("/x", {"Host": "WWW.shop.test:1234"}): {"result": "a", "> host": "WWW.shop.test:1234"},
        }
    )


def test_older_route_then_name_breaks_ties(cluster: Cluster, shared: Json, client: Client) -> None:
    oldest = cluster.attach(route("z", shared, rule("a")))
    age(oldest)
    younger = {name: cluster.create(route(name, shared, rule(name, "/", f"/{name}"))) for name in "cb"}
    client.expect({"/b": "b", "/c": "c", "/": "a"})
    cluster.api.delete(oldest)
    client.expect({"/": min(younger, key=lambda name: (younger[name]["metadata"]["creationTimestamp"], name))})


def test_route_hostnames_are_narrowed_by_the_listener(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("exact", hostname="www.shop.test"), listener("wild", hostname="*.blog.test"))
    cluster.attach(
        route("wider", gateway, rule("a", "/a"), hosts=["*.test"]),
        route("narrower", gateway, rule("b", "/b"), hosts=["x.y.blog.test", "blog.test", "other.test"]),
        route("unnamed", parent(gateway, "wild"), rule("c", "/c")),
    )
    outside = cluster.create(route("outside", gateway, rule("a"), hosts=["blog.test", "m.shop.test"]))
    cluster.expect_parent(outside, Accepted="False/NoMatchingListenerHostname")
    cluster.expect_listener(gateway, "exact", attachedRoutes=1)
    cluster.expect_listener(gateway, "wild", attachedRoutes=3)
    served = {
        "www.shop.test": "a",
        "x.y.blog.test": "abc",
        "z.blog.test": "ac",
        "blog.test": "",
        "m.shop.test": "",
        "other.test": "",
    }
    cluster.client(gateway).expect(
        {f"http://{host}/{name}": name if name in served[host] else 404 for host in served for name in "abc"}
    )


def test_only_the_most_specific_listener_answers(cluster: Cluster) -> None:
    hostnames = {"any": None, "wild": "*.shop.test", "deep": "*.eu.shop.test", "exact": "m.eu.shop.test"}
    chosen = {"x.test": "any", "x.shop.test": "wild", "x.eu.shop.test": "deep", "m.eu.shop.test": "exact"}
    gateway = cluster.gateway(*(listener(name, hostname=hostname) for name, hostname in hostnames.items()))
    for name in hostnames:
        cluster.create(route(f"{name}-1", parent(gateway, name), rule("a", f"/{name}/1")))
        cluster.create(route(f"{name}-2", parent(gateway, name), rule("a", f"/{name}/2"), hosts=list(chosen)))
    cluster.client(gateway).expect(
        {f"http://{host}/{name}/{n}": "a" if chosen[host] == name else 404 for host in chosen for name in hostnames for n in "12"}
    )
