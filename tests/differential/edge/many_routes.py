"""The measurement of tests/bench/routes.sh. Each route has its own host, and each namespace has one Service."""

import argparse
import base64
import contextlib
import json
import ssl
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any, TypeVar

ROUTES, NAMESPACES, CHANGES = 5000, 50, 20
TARGET_MS, TARGET_MIB = 100, 100
TIMEOUT_S = 600
# So that each change is measured on its own.
PAUSE_S = 0.5
GATEWAY_API = "gateway.networking.k8s.io/v1"
RESOURCES = {
    "Namespace": ("v1", "namespaces"),
    "Service": ("v1", "services"),
    "EndpointSlice": ("discovery.k8s.io/v1", "endpointslices"),
    "Ingress": ("networking.k8s.io/v1", "ingresses"),
    "Gateway": (GATEWAY_API, "gateways"),
    "HTTPRoute": (GATEWAY_API, "httproutes"),
}
T = TypeVar("T")


class Api:
    def __init__(self, kubeconfig: Path) -> None:
        config = json.loads(kubeconfig.read_text())
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        tls = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        with tempfile.NamedTemporaryFile(buffering=0) as identity:
            identity.write(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
            tls.load_cert_chain(identity.name)
        self.connection = HTTPSConnection(cluster["server"].removeprefix("https://"), context=tls, timeout=TIMEOUT_S)

    def call(self, method: str, kind: str, namespace: str, suffix: str, body: str | None = None) -> Any:
        version, plural = RESOURCES[kind]
        scope = f"/namespaces/{namespace}" if namespace else ""
        path = f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{plural}{suffix}"
        self.connection.request(method, path, body and body.encode(), {"Content-Type": "application/apply-patch+yaml"})
        response = self.connection.getresponse()
        if response.status >= 300:
            sys.exit(f"{method} {path}: {response.read().decode()}")
        return json.load(response)

    def apply(self, kind: str, namespace: str, name: str, labels: dict[str, str] | None = None, **fields: object) -> None:
        body = {"apiVersion": RESOURCES[kind][0], "kind": kind, "metadata": {"name": name, "labels": labels or {}}, **fields}
        self.call("PATCH", kind, namespace, f"/{name}?fieldManager=bench", json.dumps(body))


def wait_for(what: str, probe: Callable[[], T], interval_s: float) -> T:
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := probe()):
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(interval_s)
    return found


def namespace_of(route: int) -> str:
    return f"team-{route % NAMESPACES}"


def host_of(route: int) -> str:
    return f"site-{route}.{namespace_of(route)}.test"


def create_namespace(api: Api, name: str, host: str, port: int) -> None:
    api.apply("Namespace", "", name)
    api.apply("Service", name, "web", spec={"ports": [{"port": 80}]})
    labels, endpoints = {"kubernetes.io/service-name": "web"}, [{"addresses": [host]}]
    api.apply("EndpointSlice", name, "web", labels, addressType="IPv4", ports=[{"port": port}], endpoints=endpoints)


def create_gateway(api: Api) -> int:
    """Returns the port of its listener on the node."""
    listener = {"name": "http", "protocol": "HTTP", "port": 80, "allowedRoutes": {"namespaces": {"from": "All"}}}
    api.apply("Gateway", "default", "edge", spec={"gatewayClassName": "keelson", "listeners": [listener]})
    query = "?labelSelector=gateway.networking.k8s.io/gateway-name"
    services = wait_for("the Gateway's Service", lambda: api.call("GET", "Service", "default", query)["items"], 0.1)
    return int(services[0]["spec"]["ports"][0]["targetPort"])


def apply_route(api: Api, kind: str, route: int, path: str) -> None:
    spec: dict[str, object]
    if kind == "Ingress":
        paths = [{"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}]
        spec = {"ingressClassName": "keelson", "rules": [{"host": host_of(route), "http": {"paths": paths}}]}
    else:
        rule = {"matches": [{"path": {"value": path}}], "backendRefs": [{"name": "web", "port": 80}]}
        spec = {"parentRefs": [{"namespace": "default", "name": "edge"}], "hostnames": [host_of(route)], "rules": [rule]}
    api.apply(kind, namespace_of(route), f"site-{route}", spec=spec)


def is_served(proxy: HTTPConnection, route: int, path: str) -> bool:
    with contextlib.suppress(ConnectionError):
        proxy.request("GET", path, headers={"Host": host_of(route)})
        response = proxy.getresponse()
        response.read()
        return response.status == 200
    proxy.close()
    return False


def ms_until_served(proxy: HTTPConnection, route: int, path: str) -> float:
    start = time.monotonic()
    wait_for(host_of(route) + path, lambda: is_served(proxy, route, path), 0.001)
    return (time.monotonic() - start) * 1000


def wait_for_statuses(api: Api, namespace: str) -> None:
    def are_written() -> bool:
        return all(route.get("status") for route in api.call("GET", "HTTPRoute", namespace, "")["items"])

    wait_for(f"the statuses in {namespace}", are_written, 1)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["Ingress", "HTTPRoute"])
    parser.add_argument("--kubeconfig", type=Path, required=True, help="flattened, in JSON")
    parser.add_argument("--host", required=True)
    for name in ("--pid", "--backend-port", "--ingress-port"):
        parser.add_argument(name, type=int, required=True)
    arguments = parser.parse_args()
    api, kind = Api(arguments.kubeconfig), arguments.kind
    namespaces = [namespace_of(route) for route in range(NAMESPACES)]
    for namespace in namespaces:
        create_namespace(api, namespace, arguments.host, arguments.backend_port)
    proxy = HTTPConnection(arguments.host, arguments.ingress_port if kind == "Ingress" else create_gateway(api), TIMEOUT_S)
    for route in range(ROUTES):
        apply_route(api, kind, route, "/old")
    if kind == "HTTPRoute":
        for namespace in namespaces:
            wait_for_statuses(api, namespace)
    for route in range(ROUTES):
        ms_until_served(proxy, route, "/old")
    # It may have been idle for too long, and opens again by itself.
    api.connection.close()
    delays_ms = []
    for route in range(0, ROUTES, ROUTES // CHANGES + 1):
        time.sleep(PAUSE_S)
        assert not is_served(proxy, route, "/new")
        apply_route(api, kind, route, "/new")
        delays_ms.append(ms_until_served(proxy, route, "/new"))
    peak_mib = int(Path(f"/proc/{arguments.pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024
    print(
        f"{kind}, {ROUTES} routes: a change is served after {statistics.median(delays_ms):.1f} ms",
        f"(median; worst of {len(delays_ms)}: {max(delays_ms):.1f} ms), peak resident memory {peak_mib:.1f} MiB",
    )
    return 0 if max(delays_ms) <= TARGET_MS and peak_mib < TARGET_MIB else 1


if __name__ == "__main__":
    sys.exit(main())
