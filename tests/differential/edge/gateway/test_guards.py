"""Backends that lead back to the proxy, and Gateways whose Service is refused."""

import subprocess

import pytest

from .harness.api import Json
from .harness.backends import ADDRESS, Backend, Port
from .harness.cluster import Cluster
from .harness.objects import config_map, listener, mirror, resource, route, rule, service, to
from .harness.traffic import NOT_SERVED, Client
from .harness.wait import STARTUP_LIMIT_S, until


def service_of(gateway: Json, port: int = 80) -> Json:
    return to(f"{gateway['metadata']['name']}-keelson", port)


@pytest.mark.parametrize(("kind", "port"), [("TCPRoute", 7), ("UDPRoute", 7)])
def test_stream_cannot_lead_to_a_gateway(cluster: Cluster, shared: Json, kind: str, port: int) -> None:
    looping = cluster.create(route("loop", shared, rule(service_of(shared, port)), kind=kind))
    cluster.expect_parent(looping, ResolvedRefs="False/RefNotPermitted")


def test_http_loop_ends(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("loop", shared, rule(service_of(shared))))
    client.expect({"/": 508})


def test_route_but_no_mirror_leads_to_another_gateway(cluster: Cluster, shared: Json, client: Client) -> None:
    other = cluster.gateway(listener("http"))
    there = route("there", shared, rule(service_of(other)))
    back = route("back", other, rule("a", filters=[mirror(service_of(shared))]))
    cluster.expect_parent(cluster.create(there), ResolvedRefs=True)
    cluster.expect_parent(cluster.create(back), ResolvedRefs="False/RefNotPermitted")
    client.expect({"/": "a"})
    cluster.client(other).expect({"/": "a"})


def test_endpoint_at_a_gateway_of_another_namespace(
    cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend]
) -> None:
    relay, endpoints = service("red/relay", backends["a"])
    endpoints |= {"ports": [{"name": "http", "port": 80}], "endpoints": [{"addresses": [client.address]}]}
    looping = cluster.create(relay, endpoints, route("red/loop", shared, rule("relay")))
    cluster.expect_parent(looping, ResolvedRefs="False/RefNotPermitted")


def test_endpoint_at_an_external_ip_of_a_gateway(cluster: Cluster, backends: dict[str, Backend]) -> None:
    gateway = cluster.gateway(listener("http"))
    cluster.client(gateway)
    cluster.api.patch(resource("Service", service_of(gateway)["name"], "v1"), spec={"externalIPs": ["192.0.2.77"]})
    relay, endpoints = service("relay", backends["a"])
    endpoints |= {"ports": [{"name": "http", "port": 80}], "endpoints": [{"addresses": ["192.0.2.77"]}]}
    looping = cluster.create(relay, endpoints, route("loop", gateway, rule("relay")))
    cluster.expect_parent(looping, ResolvedRefs="False/RefNotPermitted")


def test_endpoint_at_a_new_address_of_the_node(cluster: Cluster, shared: Json, backends: dict[str, Backend]) -> None:
    subprocess.run(["ip", "address", "replace", "192.0.2.78/32", "dev", "lo", "scope", "host"], check=True)
    relay, endpoints = service("relay", backends["a"])
    endpoints |= {"ports": [{"name": "http", "port": 80}], "endpoints": [{"addresses": ["192.0.2.78"]}]}
    looping = cluster.create(relay, endpoints, route("loop", shared, rule("relay")))
    cluster.expect_parent(looping, ResolvedRefs="False/RefNotPermitted")


def test_port_stays_closed_while_quota_refuses_the_service(cluster: Cluster) -> None:
    quota = cluster.create(resource("ResourceQuota", "none", "v1", spec={"hard": {"services.loadbalancers": "0"}}))
    until("the quota is in force", lambda: cluster.status(quota).get("used"), STARTUP_LIMIT_S)
    gateway = cluster.gateway(listener("tcp", "TCP", 7))
    cluster.attach(route("raw", gateway, rule(to("a", Port.TCP)), kind="TCPRoute"))
    cluster.expect(gateway, Programmed=False)
    record = cluster.api.get(config_map("keelson-ingress/gateway-ports", {}))["data"]
    (port,) = (port for port, owner in record.items() if owner.startswith(gateway["metadata"]["uid"]))
    Client(ADDRESS).expect({f"tcp://:{port}": NOT_SERVED})
    cluster.api.delete(quota)
    Client(ADDRESS).expect({f"tcp://:{port}": "a"})
