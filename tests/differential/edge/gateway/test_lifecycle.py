"""A restart of the add-on, and the removal and return of the CRDs. These tests run last."""

import os
import select
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from .harness.api import ApiError, Json
from .harness.backends import ADDRESS, Port
from .harness.cluster import Cluster, bundle
from .harness.objects import GROUP, gateway_class, listener, route, rule, to
from .harness.traffic import NOT_SERVED, Client
from .harness.wait import STARTUP_LIMIT_S, until


def addon_pid(unit: str = "keelson-ingress") -> int:
    return int(Path(os.environ["KEELSON_DIR"], f"run/{unit}.pid").read_text())


def end(unit: str, how: signal.Signals) -> None:
    process = os.pidfd_open(addon_pid(unit))
    signal.pidfd_send_signal(process, how)
    assert select.select([process], [], [], STARTUP_LIMIT_S)[0], f"{unit} did not exit"
    os.close(process)


def test_restart_hands_over_every_port(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("web", shared, rule("a")))
    cluster.attach(*(route("port", shared, rule(to("a", port)), kind=f"{port.name}Route") for port in (Port.TCP, Port.UDP)))
    requests = ["http://web.test", "https://web.test", "tcp://:7", "udp://:7"]
    client.expect(dict.fromkeys(requests, "a"))
    end("keelson-ingress", signal.SIGHUP)
    with ThreadPoolExecutor(len(requests)) as pool:
        assert [facts["result"] for facts in pool.map(client.send, requests)] == ["a"] * len(requests)


def test_restart_keeps_addresses_owners_and_statuses(cluster: Cluster, shared: Json, client: Client) -> None:
    older = cluster.attach(route("blue/web", shared, rule("b"), hosts=["before.test"]))
    owner = cluster.attach(route("red/web", shared, rule("a"), hosts=["kept.test"]))
    cluster.expect_parent(cluster.api.patch(older, spec={"hostnames": ["kept.test"]}), Accepted="False/HostConflict")
    cluster.attach(*(route("port", shared, rule(to("c", port)), kind=f"{port.name}Route") for port in (Port.TCP, Port.UDP)))
    table = {"http://kept.test": "a", "https://kept.test": "a", "tcp://:7": "c", "udp://:7": "c"}
    client.expect(table)
    before = [cluster.api.get(item) for item in (older, owner, *cluster.services(shared))]

    end("keelson-ingress", signal.SIGTERM)
    end("keelson-ingress-controller", signal.SIGTERM)
    held = cluster.create(route("red/held", shared, rule("a"), hosts=["before.test"]))
    until("the add-on leads again", lambda: cluster.status(held), STARTUP_LIMIT_S)

    cluster.expect_parent(held, Accepted="False/HostConflict")
    client.expect(table)
    assert cluster.client(shared) == client
    assert [cluster.api.get(item) for item in before] == before


def test_retries_are_listed_with_the_experimental_crds(cluster: Cluster) -> None:
    for item in bundle():
        if item["kind"] == "ValidatingAdmissionPolicyBinding":
            cluster.api.delete(item)
    (crd,) = (item for item in bundle() if item["metadata"]["name"] == f"httproutes.{GROUP}")

    def is_listed() -> bool:
        # The policy against this change may still be in force.
        with suppress(ApiError):
            cluster.api.patch(crd, metadata={"annotations": {f"{GROUP}/channel": "experimental"}})
        return {"name": "HTTPRouteRetry"} in cluster.status(gateway_class("keelson"))["supportedFeatures"]

    until("the class lists retries", is_listed)


def test_crds_are_deleted_and_applied_again(cluster: Cluster, shared: Json, client: Client) -> None:
    pid = addon_pid()
    cluster.attach(route("old", shared, rule("a", "/old")))
    client.expect({"/old": "a"})
    for item in bundle():
        cluster.api.delete(item)
    until("the CRDs are gone", lambda: not any(cluster.api.get(item) for item in bundle()), STARTUP_LIMIT_S)
    client.expect({"/old": NOT_SERVED})
    until("the Services of the Gateways are gone", lambda: not cluster.services(), STARTUP_LIMIT_S)
    Client(ADDRESS).expect({"/": 404})

    cluster.install_crds()
    gateway = cluster.gateway(listener("http"), name=shared["metadata"]["name"])
    cluster.attach(route("new", gateway, rule("b", "/new")))
    cluster.client(gateway).expect({"/new": "b", "/old": 404})
    assert addon_pid() == pid
