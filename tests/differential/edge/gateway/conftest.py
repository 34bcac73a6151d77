"""Fixtures. The namespaces edge, red and blue each have the Services a, b and c, which lead to the backends of those names."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from .harness import pki
from .harness.api import Api, Json
from .harness.backends import ADDRESS, Backend
from .harness.cluster import POOL, Cluster
from .harness.objects import FROM_ALL, HOME, ca_bundle, config_map, listener, namespace, resource, secret, service
from .harness.traffic import Client
from .harness.wait import STARTUP_LIMIT_S


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="run many more rounds of the differential test")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    # Deleting the CRDs also deletes the shared Gateway.
    items.sort(key=lambda item: item.path.name == "test_lifecycle.py")


@pytest.fixture(scope="session")
def backends() -> Iterator[dict[str, Backend]]:
    running = {name: Backend(name) for name in "abc"}
    yield running
    for backend in running.values():
        backend.stop()


@pytest.fixture(scope="session")
def api(backends: dict[str, Backend]) -> Api:
    cluster = Cluster(Api(Path(os.environ["KEELSON_DIR"], "admin.conf")))
    cluster.create(config_map("kube-system/keelson-load-balancer", {"default": POOL}))
    for name in (HOME, "red", "blue"):
        cluster.create(namespace(name), secret(f"{name}/site", pki.SITE), ca_bundle(f"{name}/ca", pki.CA))
        for backend in backends.values():
            cluster.create(*service(f"{name}/{backend.name}", backend))
    cluster.create(ca_bundle("other-ca", pki.OTHER_CA), secret("malformed", None), config_map("empty", {}))
    # No Ingress exists, but tests check that routes are not served at the ports for Ingresses.
    ports = resource("Service", "keelson-ingress/keelson-ingress", "v1")
    cluster.api.patch(ports, metadata={"annotations": {"ingress.keelson.io/open-ports": None}})
    # The add-on must notice CRDs that appear while it is serving.
    Client(ADDRESS).expect({"/": 404}, STARTUP_LIMIT_S)
    cluster.install_crds()
    return cluster.api


@pytest.fixture
def cluster(api: Api) -> Iterator[Cluster]:
    cluster = Cluster(api)
    yield cluster
    cluster.clean_up()


@pytest.fixture(scope="session")
def shared(api: Api) -> Json:
    """A Gateway for the tests that need no listeners of their own."""
    ports = [("HTTP", 80), ("HTTP", 8080), ("HTTPS", 443), ("TLS", 8443), ("TCP", 7), ("UDP", 7), ("TCP", 9), ("UDP", 9)]
    return Cluster(api).gateway(*(listener(f"{kind.lower()}-{port}", kind, port, allowedRoutes=FROM_ALL) for kind, port in ports))


@pytest.fixture(scope="session")
def client(api: Api, shared: Json) -> Client:
    """A client of the shared Gateway."""
    return Cluster(api).client(shared)
