"""ListenerSet."""

import pytest

from .harness.api import Api, Json
from .harness.cluster import ACCEPTED, HEALTHY, PROGRAMMED, Cluster
from .harness.objects import FROM_ALL, FROM_RED, FROM_SAME, HOME, grant, listener, listener_set, parent, route, rule, terminate

NOT_ALLOWED = dict.fromkeys(("Accepted", "Programmed"), "False/NotAllowed")
NOT_VALID = dict.fromkeys(("Accepted", "Programmed"), "False/ListenersNotValid")


def named(name: str, **fields: object) -> Json:
    return listener(name, hostname=name, **fields)


@pytest.fixture(scope="module")
def gateway(api: Api) -> Json:
    return Cluster(api).gateway(named("own"), allowedListeners=FROM_ALL)


def test_allowed_namespaces(cluster: Cluster) -> None:
    gateway = cluster.gateway(named("own"))
    sets = {team: cluster.create(listener_set(f"{team}/set", gateway, named(team))) for team in (HOME, "red", "blue")}
    cluster.create(*(route(f"{team}/web", sets[team], rule("a")) for team in sets))
    for allowed, teams in [
        (None, []),
        (FROM_SAME, [HOME]),
        (FROM_ALL, list(sets)),
        (FROM_RED, ["red"]),
        ({"namespaces": {"from": "None"}}, []),
    ]:
        cluster.api.patch(gateway, spec={"allowedListeners": allowed})
        cluster.expect(gateway, **PROGRAMMED, attachedListenerSets=len(teams))
        for team, one in sets.items():
            cluster.expect(one, **(PROGRAMMED if team in teams else NOT_ALLOWED))
        cluster.client(gateway).expect({f"http://{team}": "a" if team in teams else 404 for team in sets})


def test_routes_reach_only_the_listeners_of_their_parent(cluster: Cluster, gateway: Json) -> None:
    extra = cluster.create(listener_set("set", gateway, named("one"), listener("own", port=81)))
    cluster.attach(route("a", gateway, rule("a", "/a")), route("b", extra, rule("b", "/b")))
    both = cluster.create(route("c", [parent(gateway, "one"), parent(extra, "one")], rule("c", "/c")))
    cluster.expect_parent(both, parent(gateway), Accepted="False/NoMatchingParent")
    cluster.expect_parent(both, parent(extra), **ACCEPTED)
    cluster.expect_listener(extra, "one", **HEALTHY, attachedRoutes=2, kinds=["GRPCRoute", "HTTPRoute"])
    cluster.expect_listener(gateway, "own", attachedRoutes=1)
    assert len(cluster.status(gateway)["listeners"]) == 1
    served = {"own": "a", "one": "bc", "x:81": "b"}
    cluster.client(gateway).expect(
        {f"http://{host}/{name}": name if name in served[host] else 404 for host in served for name in "abc"}
    )


def test_allowed_routes_are_relative_to_the_set(cluster: Cluster, gateway: Json) -> None:
    listeners = [named("same"), named("all", allowedRoutes=FROM_ALL), named("red", allowedRoutes=FROM_RED)]
    extra = cluster.create(listener_set("blue/set", gateway, *listeners))
    admitted = {"same": ["blue"], "all": [HOME, "red", "blue"], "red": ["red"]}
    cluster.attach(*(route(f"{team}/web", extra, rule("a", f"/{team}")) for team in admitted["all"]))
    for name, teams in admitted.items():
        cluster.expect_listener(extra, name, attachedRoutes=len(teams))
        cluster.client(gateway).expect({f"http://{name}/{team}": "a" if team in teams else 404 for team in admitted["all"]})
    cluster.api.patch(extra, spec={"listeners": [named("same", allowedRoutes={"kinds": [{"kind": "TLSRoute"}]})]})
    cluster.expect_listener(extra, "same", ResolvedRefs="False/InvalidRouteKinds", kinds=[], attachedRoutes=0)


@pytest.mark.parametrize(
    ("fields", "reason"), [({"hostname": "own"}, "HostnameConflict"), ({"protocol": "TCP"}, "ProtocolConflict")]
)
def test_earlier_listener_wins(cluster: Cluster, gateway: Json, fields: Json, reason: str) -> None:
    first = cluster.create(listener_set("first", gateway, listener("loser", **fields), named("own", port=81)))
    second = cluster.create(listener_set("second", gateway, listener("loser", port=81, **fields)))
    for one in (first, second):
        cluster.expect_listener(
            one, "loser", Conflicted=f"True/{reason}", Accepted=f"False/{reason}", Programmed=f"False/{reason}"
        )
    for one in (gateway, first):
        cluster.expect_listener(one, "own", **HEALTHY)
        cluster.expect(one, Accepted=True, Programmed="True/Programmed")
    cluster.expect(second, **NOT_VALID)
    cluster.expect(gateway, attachedListenerSets=1)
    cluster.create(route("a", second, rule("a")), route("b", first, rule("b")), route("c", gateway, rule("c")))
    cluster.client(gateway).expect({"http://own": "c", "http://own:81": "b"})
    cluster.api.delete(first)
    cluster.expect_listener(second, "loser", **HEALTHY)


def test_certificate_needs_a_grant_for_the_set(cluster: Cluster, gateway: Json) -> None:
    cluster.create(grant("red/for-gateways", "Gateway", "Secret"))
    local = cluster.create(listener_set("blue/set", gateway, named("local", protocol="HTTPS")))
    remote = cluster.create(listener_set("set", gateway, named("remote", protocol="HTTPS", tls=terminate("red/site"))))
    cluster.expect(local, **PROGRAMMED)
    cluster.expect_listener(remote, "remote", ResolvedRefs="False/RefNotPermitted")
    cluster.expect(remote, **NOT_VALID)
    cluster.create(grant("red/for-sets", "ListenerSet", "Secret"))
    cluster.expect(remote, **PROGRAMMED)
    cluster.client(gateway).expect({f"https://{host}": {"certificate": "site"} for host in ("local", "remote")})
