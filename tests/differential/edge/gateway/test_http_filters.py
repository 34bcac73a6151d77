"""Header changes, redirects, rewrites, mirrors and timeouts."""

import pytest

from .harness.api import Json
from .harness.backends import Backend, Port
from .harness.cluster import Cluster
from .harness.objects import (
    full_path,
    match,
    mirror,
    prefix,
    redirect,
    ref,
    request_headers,
    response_headers,
    rewrite,
    route,
    rule,
    to,
)
from .harness.traffic import SERVER_ERROR, Client, Request, is_likely
from .harness.wait import until

CHANGES = {"set": {"X-Set": "new", "x-set-absent": "new"}, "add": {"X-Add": "new", "x-add-absent": "new"}, "remove": ["X-REMOVE"]}
BEFORE = {"x-set": "old", "x-SET": "older", "x-add": "old", "x-remove": "old", "x-keep": "old"}
AFTER = {"x-set": "new", "x-set-absent": "new", "x-add": "old,new", "x-add-absent": "new", "x-remove": None, "x-keep": "old"}


@pytest.mark.parametrize("level", ["rule", "backend"])
@pytest.mark.parametrize(("kind", "scheme", "port"), [("HTTPRoute", "http", Port.HTTP), ("GRPCRoute", "grpc", Port.GRPC)])
def test_headers_are_changed(
    cluster: Cluster, shared: Json, client: Client, level: str, kind: str, scheme: str, port: Port
) -> None:
    filters = [request_headers(**CHANGES), response_headers(**CHANGES)]
    changing = rule(to("a", port), filters=filters) if level == "rule" else rule(to("a", port, filters=filters))
    cluster.attach(route("web", shared, changing, hosts=[f"{level}.test"], kind=kind))
    request = Request(f"{scheme}://{level}.test/x/y", BEFORE | {f"reply-{name}": value for name, value in BEFORE.items()})
    client.expect({request: {f"{side} {name}": value for side in "<>" for name, value in AFTER.items()}})


def test_backend_filters_follow_the_chosen_backend(cluster: Cluster, shared: Json, client: Client) -> None:
    refs = [to(name, filters=[request_headers(set={"chosen": name})]) for name in "ab"]
    cluster.attach(route("web", shared, rule(refs, filters=[request_headers(set={"common": "yes"})])))
    client.expect({"/": {"> common": "yes"}})
    replies = [client.send("/") for _ in range(40)]
    assert {(reply["result"], reply["> chosen"]) for reply in replies} == {("a", "a"), ("b", "b")}


def test_redirect_status(cluster: Cluster, shared: Json, client: Client) -> None:
    codes = [None, 301, 302, 303, 307, 308]
    cluster.attach(
        route("web", shared, *(rule(None, f"/{code}", filters=[redirect(hostname="y", statusCode=code)]) for code in codes))
    )
    client.expect({f"/{code}?q=1": {"result": code or 302, "< location": f"http://y/{code}?q=1"} for code in codes})


@pytest.mark.parametrize(
    ("fields", "from_80", "from_8080", "from_443"),
    [
        ({"hostname": "y"}, "http://y", "http://y:8080", "https://y"),
        ({"scheme": "https"}, "https://x", "https://x", "https://x"),
        ({"scheme": "http"}, "http://x", "http://x", "http://x"),
        ({"port": 80}, "http://x", "http://x", "https://x:80"),
        ({"port": 443}, "http://x:443", "http://x:443", "https://x"),
        ({"scheme": "https", "port": 99, "hostname": "y"}, "https://y:99", "https://y:99", "https://y:99"),
    ],
)
def test_redirect_origin(
    cluster: Cluster, shared: Json, client: Client, fields: Json, from_80: str, from_8080: str, from_443: str
) -> None:
    cluster.attach(route("web", shared, rule(None, filters=[redirect(**fields)])))
    origins = {"http://x/p": from_80, "http://x:8080/p": from_8080, "https://x/p": from_443, "h2://x/p": from_443}
    # The port is the listener's, whatever the Host header says.
    origins |= {Request("/p", {"Host": "x:1234"}): from_80, Request("http://x:8080/p", {"Host": "x"}): from_8080}
    client.expect({request: {"< location": f"{origin}/p"} for request, origin in origins.items()})


@pytest.mark.parametrize(
    ("matched", "modifier", "paths"),
    [
        ("/old", full_path("/new"), {"/old": "/new", "/old/x?q=1": "/new?q=1"}),
        ("/old", prefix("/new"), {"/old": "/new", "/old/": "/new/", "/old/old?q=1": "/new/old?q=1", "/old/a%2Fb": "/new/a%2Fb"}),
        ("/old/", prefix("/new"), {"/old": "/new", "/old/x": "/new/x"}),
        ("/old", prefix("/new/"), {"/old/x": "/new/x"}),
        ("/old", prefix("/"), {"/old": "/", "/old/": "/", "/old/x": "/x"}),
        ("/old", prefix(""), {"/old": "/", "/old?q=1": "/?q=1", "/old/x": "/x"}),
        ("/", prefix("/new"), {"/x/y": "/new/x/y"}),
    ],
)
def test_path_is_replaced(cluster: Cluster, shared: Json, client: Client, matched: str, modifier: Json, paths: Json) -> None:
    redirecting = rule(None, match(matched, method="PUT"), filters=[redirect(path=modifier)])
    cluster.attach(route("web", shared, rule("a", matched, filters=[rewrite(path=modifier)]), redirecting))
    client.expect({old: {"path": new} for old, new in paths.items()})
    client.expect({Request(old, method="PUT"): {"< location": f"http://www.shop.test{new}"} for old, new in paths.items()})


def test_host_is_rewritten_along_with_headers(cluster: Cluster, shared: Json, client: Client) -> None:
    filters = [rewrite(hostname="inner.test"), request_headers(add={"x-add": "new"})]
    cluster.attach(route("web", shared, rule("a", "/1", filters=filters), rule(to("a", Port.H2C), "/2", filters=filters)))
    client.expect({"/1": {"> host": "inner.test", "path": "/1", "> x-add": "new"}, "/2": {"> :authority": "inner.test"}})


def test_unknown_extension_is_not_skipped(cluster: Cluster, shared: Json, client: Client) -> None:
    login = {"type": "ExtensionRef", "extensionRef": ref("login", group="shop.test", kind="Login")}
    cluster.create(route("web", shared, rule("a", "/private", filters=[login]), rule("b")))
    client.expect({"/": "b", "/private": SERVER_ERROR})


def test_every_mirror_gets_the_changed_request(
    cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend]
) -> None:
    filters = [request_headers(set={"x-set": "mirrored"}), mirror(to("b")), mirror(to("c"))]
    cluster.attach(route("web", shared, rule("a", filters=filters)))
    client.expect({"/": {"> x-set": "mirrored"}})
    body = "0123456789" * 3000
    assert client.send(Request("/mirrored", method="POST", body=body))["result"] == "a"
    until("all backends have the request", lambda: all(backend.received_at("/mirrored") for backend in backends.values()))
    for backend in backends.values():
        assert [(one["method"], one["> x-set"], one["body"]) for one in backend.received_at("/mirrored")] == [
            ("POST", "mirrored", body)
        ]


@pytest.mark.parametrize(("fields", "share"), [({"percent": 25}, 0.25), ({"fraction": {"numerator": 3, "denominator": 4}}, 0.75)])
def test_a_share_is_mirrored(
    cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend], fields: Json, share: float
) -> None:
    path, total = f"/share-{share}", 200
    cluster.attach(route("web", shared, rule("a", path, filters=[mirror(to("b"), **fields), mirror(to("c"), percent=0)])))
    client.expect({f"{path}/ready": "a", "/": 404})
    assert {client.send(path)["result"] for _ in range(total)} == {"a"}
    until("the share has arrived", lambda: is_likely(len(backends["b"].received_at(path)), total, share))
    assert not backends["c"].received_at(path)


@pytest.mark.parametrize(("target", "reason"), [("missing", "BackendNotFound"), ("red/b", "RefNotPermitted")])
def test_invalid_mirror_is_dropped(
    cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend], target: str, reason: str
) -> None:
    web = cluster.create(route("web", shared, rule("a", f"/{reason}", filters=[mirror(to(target))])))
    cluster.expect_parent(web, Accepted=True, ResolvedRefs=f"False/{reason}")
    client.expect({f"/{reason}": "a"})
    assert not backends["b"].received_at(f"/{reason}")


@pytest.mark.parametrize("timeout", ["request", "backendRequest"])
def test_timeouts(cluster: Cluster, shared: Json, client: Client, timeout: str) -> None:
    rules = [rule("a", f"/{timeout}/{limit}", timeouts={timeout: limit}) for limit in ("50ms", "0s", "1m1ms")]
    cluster.attach(route("web", shared, *rules))
    client.expect({Request(f"/{timeout}/50ms", {"delay-s": "20"}): 504})
    client.expect({Request(f"/{timeout}/{limit}", {"delay-s": "0.06"}): "a" for limit in ("0s", "1m1ms")})
