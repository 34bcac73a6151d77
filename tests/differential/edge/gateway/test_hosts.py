"""Keelson's own rules for hostnames that several namespaces name on one Gateway."""

import itertools

import pytest

from .harness.api import Api, Json
from .harness.backends import Port
from .harness.cluster import ACCEPTED, Cluster, age
from .harness.objects import FROM_ALL, HOME, config_map, listener, route, rule, to
from .harness.traffic import CLOSED, Client

CONFLICT = "False/HostConflict"
SHARE = "ingress.keelson.io/share-hosts-with"
_serial = itertools.count()


@pytest.fixture(scope="module")
def gateway(api: Api) -> Json:
    listeners = [listener("http"), listener("exact", hostname="exact.test"), listener("tls", "TLS")]
    return Cluster(api).gateway(*(one | {"allowedRoutes": FROM_ALL} for one in listeners))


@pytest.fixture(scope="module")
def client(api: Api, gateway: Json) -> Client:
    return Cluster(api).client(gateway)


@pytest.fixture
def host() -> str:
    """A new name, because those of earlier tests are still held."""
    return f"www.site-{next(_serial)}.test"


def claim(team: str, gateway: Json, *hosts: str) -> Json:
    return route(f"{team}/web", gateway, rule("a", f"/{team}"), hosts=hosts)


def served_by(host: str, *teams: str) -> Json:
    return {f"http://{host}/{team}": "a" if team in teams else 404 for team in ("red", "blue", HOME)}


def settings(data: Json) -> Json:
    return config_map("kube-system/keelson-ingress", data)


def test_first_namespace_owns_the_host(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    cluster.attach(claim("red", gateway, host))
    late = cluster.create(claim("blue", gateway, host))
    cluster.expect_parent(late, Accepted=CONFLICT)
    cluster.expect_listener(gateway, "http", attachedRoutes=1)
    client.expect(served_by(host, "red"))
    cluster.expect_parent(cluster.api.patch(late, spec={"hostnames": [host, "free.test"]}), Accepted=True)
    client.expect(served_by(host, "red") | served_by("free.test", "blue"))


def test_older_route_cannot_take_a_host_by_an_edit(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    older = cluster.attach(claim("blue", gateway, "older.test"))
    age(older)
    cluster.attach(claim("red", gateway, host))
    cluster.expect_parent(cluster.api.patch(older, spec={"hostnames": [host]}), Accepted=CONFLICT)
    client.expect(served_by(host, "red"))


@pytest.mark.parametrize("kind", ["GRPCRoute", "TLSRoute"])
def test_ownership_covers_other_kinds(cluster: Cluster, gateway: Json, client: Client, host: str, kind: str) -> None:
    older = cluster.attach(route("blue/other", gateway, rule("b"), hosts=[f"old-{host}"], kind=kind))
    owner = cluster.attach(claim("red", gateway, host))
    cluster.expect_parent(cluster.api.patch(older, spec={"hostnames": [host]}), Accepted=CONFLICT)
    cluster.expect_parent(owner, **ACCEPTED)
    client.expect(served_by(host, "red") | {f"tls://{host}": CLOSED})


def test_route_without_hostnames_leaves_owned_hosts_alone(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    cluster.attach(claim("blue", gateway), claim("red", gateway, host))
    client.expect(served_by("unlisted.example", "blue") | served_by(host, "red"))


def test_grpc_route_without_hostnames_displaces_no_owner(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    cluster.attach(route("blue/api", gateway, rule(to("b", Port.GRPC)), kind="GRPCRoute"))
    cluster.attach(claim("red", gateway, host))
    client.expect(served_by(host, "red") | {f"grpc://{host}/x/y": "UNIMPLEMENTED"})


def test_wildcard_leaves_owned_hosts_alone(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    cluster.attach(claim("red", gateway, host))
    cluster.attach(claim("blue", gateway, host.replace("www", "*"), "beside.test"))
    client.expect(served_by("beside.test", "blue") | served_by(host, "red"))


def test_namespace_of_the_gateway_is_exempt(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    cluster.attach(claim("red", gateway, host))
    cluster.attach(claim(HOME, gateway, host), route("any", gateway, rule("c", "/any")))
    client.expect(served_by(host, "red", HOME) | {f"http://{host}/any": "c"})


def test_listener_with_an_exact_hostname_is_exempt(cluster: Cluster, gateway: Json, client: Client) -> None:
    for team in ("red", "blue"):
        cluster.attach(claim(team, gateway, "exact.test"))
    client.expect(served_by("exact.test", "red", "blue"))


def test_each_gateway_has_its_own_owners(cluster: Cluster, gateway: Json, shared: Json, host: str) -> None:
    for team, one in [("red", gateway), ("blue", shared)]:
        cluster.attach(claim(team, one, host))
        cluster.client(one).expect(served_by(host, team))


@pytest.mark.parametrize("annotated", ["route", "gateway"])
def test_sharing(cluster: Cluster, gateway: Json, client: Client, host: str, annotated: str) -> None:
    owner = cluster.attach(claim("red", gateway, host))
    guest = claim("blue", gateway, host)
    # A guest's own annotation has no effect.
    guest["metadata"]["annotations"] = {SHARE: "*"}
    cluster.create(guest)
    for value, admitted in [("green,blue", True), ("green", False), ("*", True), (None, False)]:
        cluster.api.patch(owner if annotated == "route" else gateway, metadata={"annotations": {SHARE: value}})
        cluster.expect_parent(guest, Accepted=admitted or CONFLICT)
        client.expect(served_by(host, "red", "blue") if admitted else served_by(host, "red"))


def test_released_host_is_held(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    cluster.api.delete(cluster.attach(claim("red", gateway, host)))
    cluster.expect_listener(gateway, "http", attachedRoutes=0)
    cluster.expect_parent(cluster.create(claim("blue", gateway, host)), Accepted=CONFLICT)
    client.expect(served_by(host))
    cluster.attach(claim("red", gateway, host))
    client.expect(served_by(host, "red"))


@pytest.mark.parametrize("hold", ["0s", "1s"])
def test_host_moves_when_the_hold_ends(cluster: Cluster, gateway: Json, client: Client, host: str, hold: str) -> None:
    cluster.create(settings({"host-hold": hold}))
    owner = cluster.attach(claim("red", gateway, host))
    waiting = cluster.create(claim("blue", gateway, host))
    cluster.expect_parent(waiting, Accepted=CONFLICT)
    cluster.api.delete(owner)
    cluster.expect_parent(waiting, **ACCEPTED)
    client.expect(served_by(host, "blue"))


def test_reservation_takes_a_host_from_its_owner(cluster: Cluster, gateway: Json, client: Client, host: str) -> None:
    domain = host.removeprefix("www.")
    former = cluster.attach(claim("red", gateway, host))
    cluster.create(settings({"reserved-domains": f"{domain}=blue\nopen.{domain}=*"}))
    cluster.expect_parent(former, Accepted=CONFLICT)
    cluster.attach(claim("blue", gateway, host), route("red/open", gateway, rule("b"), hosts=[f"x.open.{domain}"]))
    client.expect(served_by(host, "blue") | {f"http://x.open.{domain}": "b"})


def test_route_without_hostnames_leaves_reserved_domains_alone(cluster: Cluster, gateway: Json, client: Client) -> None:
    cluster.create(settings({"reserved-domains": "reserved.test=blue"}))
    cluster.attach(claim("red", gateway))
    client.expect(served_by("unlisted.example", "red") | served_by("x.reserved.test"))
