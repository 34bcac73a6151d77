"""A restart of the add-on, and the removal and return of the CRDs. These tests run last."""

import os
import select
import signal
from pathlib import Path

from .harness.api import Json
from .harness.backends import ADDRESS, Port
from .harness.cluster import Cluster, bundle
from .harness.objects import listener, route, rule, to
from .harness.traffic import NOT_SERVED, Client
from .harness.wait import STARTUP_LIMIT_S, until


def addon_pid() -> int:
    return int(Path(os.environ["KEELSON_DIR"], "run/keelson-ingress.pid").read_text())


def test_restart_keeps_addresses_owners_and_statuses(cluster: Cluster, shared: Json, client: Client) -> None:
    older = cluster.attach(route("blue/web", shared, rule("b"), hosts=["before.test"]))
    owner = cluster.attach(route("red/web", shared, rule("a"), hosts=["kept.test"]))
    cluster.expect_parent(cluster.api.patch(older, spec={"hostnames": ["kept.test"]}), Accepted="False/HostConflict")
    cluster.attach(*(route("port", shared, rule(to("c", port)), kind=f"{port.name}Route") for port in (Port.TCP, Port.UDP)))
    table = {"http://kept.test": "a", "https://kept.test": "a", "tcp://:7": "c", "udp://:7": "c"}
    client.expect(table)
    before = [cluster.api.get(item) for item in (older, owner, *cluster.services(shared))]

    process = os.pidfd_open(addon_pid())
    signal.pidfd_send_signal(process, signal.SIGTERM)
    assert select.select([process], [], [], STARTUP_LIMIT_S)[0], "the add-on did not exit"
    os.close(process)
    held = cluster.create(route("red/held", shared, rule("a"), hosts=["before.test"]))
    until("the add-on leads again", lambda: cluster.status(held), STARTUP_LIMIT_S)

    cluster.expect_parent(held, Accepted="False/HostConflict")
    client.expect(table)
    assert cluster.client(shared) == client
    assert [cluster.api.get(item) for item in before] == before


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
