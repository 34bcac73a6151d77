"""Builders of Kubernetes objects. A name is `NAMESPACE/NAME`, or `NAME` in the namespace of the Gateways."""

from collections.abc import Sequence

from .api import Json
from .backends import ADDRESS, Backend, Port
from .pki import Identity

GROUP = "gateway.networking.k8s.io"
CONTROLLER = "keelson.io/ingress"
HOME = "edge"
FROM_ALL = {"namespaces": {"from": "All"}}
FROM_SAME = {"namespaces": {"from": "Same"}}
FROM_RED = {"namespaces": {"from": "Selector", "selector": {"matchLabels": {"team": "red"}}}}
APP_PROTOCOLS = {Port.H2C: "kubernetes.io/h2c", Port.WEBSOCKET: "kubernetes.io/ws", Port.HTTPS: "HTTPS"}


def present(**fields: object) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


def ref(name: str, **fields: object) -> Json:
    namespace, _, name = name.rpartition("/")
    return present(name=name, namespace=namespace or None, **fields)


def resource(kind: str, name: str, version: str = f"{GROUP}/v1", **fields: object) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"namespace": HOME} | ref(name), **fields}


def namespace(name: str) -> Json:
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": {"team": name}}}


def config_map(name: str, data: Json) -> Json:
    return resource("ConfigMap", name, "v1", data=data)


def ca_bundle(name: str, authority: Identity) -> Json:
    return config_map(name, {"ca.crt": authority.certificate})


def ca_ref(name: str, kind: str = "ConfigMap") -> Json:
    return ref(name, group="", kind=kind)


def secret(name: str, identity: Identity | None) -> Json:
    """Without an identity, the Secret is malformed."""
    data = {"tls.crt": identity.certificate if identity else "?", "tls.key": identity.key if identity else "?"}
    return resource("Secret", name, "v1", type="kubernetes.io/tls", stringData=data)


def service(name: str, backend: Backend, **spec: object) -> tuple[Json, Json]:
    """A Service without a selector, and its EndpointSlice."""

    def entry(port: Port, number: int) -> Json:
        protocol = "UDP" if port == Port.UDP else "TCP"
        return present(name=port.name.lower(), port=number, protocol=protocol, appProtocol=APP_PROTOCOLS.get(port))

    endpoints = resource("EndpointSlice", name, "discovery.k8s.io/v1", addressType="IPv4")
    endpoints["metadata"]["labels"] = {"kubernetes.io/service-name": ref(name)["name"]}
    endpoints["ports"] = [entry(port, number) for port, number in backend.ports.items()]
    endpoints["endpoints"] = [{"addresses": [ADDRESS], "conditions": {"ready": True}}]
    return resource("Service", name, "v1", spec={"ports": [entry(port, port) for port in Port], **spec}), endpoints


def gateway_class(name: str, controller: str = CONTROLLER, **spec: object) -> Json:
    return resource("GatewayClass", name, spec={"controllerName": controller, **spec}) | {"metadata": {"name": name}}


def terminate(name: str = "site", **fields: object) -> Json:
    return {"mode": "Terminate", "certificateRefs": [ref(name, **fields)]}


def listener(name: str, protocol: str = "HTTP", port: int | None = None, **fields: object) -> Json:
    tls = {"HTTPS": terminate(), "TLS": {"mode": "Passthrough"}}.get(protocol)
    return present(name=name, protocol=protocol, port=port or (443 if tls else 80), tls=tls) | present(**fields)


def parent(item: Json, section: str | None = None, port: int | None = None) -> Json:
    metadata = item["metadata"]
    return present(kind=item["kind"], namespace=metadata["namespace"], name=metadata["name"], sectionName=section, port=port)


def listener_set(name: str, gateway: Json, *listeners: Json) -> Json:
    return resource("ListenerSet", name, spec={"parentRef": parent(gateway), "listeners": listeners})


def route(name: str, parents: Json | list[Json], *rules: Json, hosts: Sequence[str] = (), kind: str = "HTTPRoute") -> Json:
    """A parent is an object or a reference."""
    refs = [parent(item) if "metadata" in item else item for item in (parents if isinstance(parents, list) else [parents])]
    return resource(kind, name, spec=present(parentRefs=refs, rules=rules, hostnames=hosts or None))


def to(name: str, port: int = Port.HTTP, **fields: object) -> Json:
    return ref(name, port=int(port), **fields)


def rule(backends: str | Json | list[Json] | None, *matches: str | Json, **fields: object) -> Json:
    """Strings stand for `to(string)` and `match(string)`."""
    refs = [to(backends)] if isinstance(backends, str) else [backends] if isinstance(backends, dict) else backends
    return present(backendRefs=refs, matches=[match(one) if isinstance(one, str) else one for one in matches] or None, **fields)


def value_matches(values: Json | None) -> list[Json] | None:
    """A leading `~` marks a regular expression."""
    return [
        {"name": name, "type": "RegularExpression" if value.startswith("~") else "Exact", "value": value.removeprefix("~")}
        for name, value in (values or {}).items()
    ] or None


def match(path: str = "/", headers: Json | None = None, query: Json | None = None, method: str | None = None) -> Json:
    """The path is a prefix, unless it starts with `=` (exact) or `~` (regular expression)."""
    typed = {"type": {"=": "Exact", "~": "RegularExpression", "/": "PathPrefix"}[path[0]], "value": path.lstrip("=~")}
    return present(path=typed, headers=value_matches(headers), queryParams=value_matches(query), method=method)


def grpc_match(service: str | None = None, method: str | None = None, headers: Json | None = None, **fields: object) -> Json:
    return present(method=present(service=service, method=method, **fields) or None, headers=value_matches(headers))


def _filter(kind: str, key: str, fields: Json) -> Json:
    return {"type": kind, key: present(**fields)}


def _header_changes(changes: Json) -> Json:
    return {
        verb: items if verb == "remove" else [{"name": name, "value": value} for name, value in items.items()]
        for verb, items in changes.items()
    }


def request_headers(**changes: object) -> Json:
    return _filter("RequestHeaderModifier", "requestHeaderModifier", _header_changes(changes))


def response_headers(**changes: object) -> Json:
    return _filter("ResponseHeaderModifier", "responseHeaderModifier", _header_changes(changes))


def redirect(**fields: object) -> Json:
    return _filter("RequestRedirect", "requestRedirect", fields)


def rewrite(**fields: object) -> Json:
    return _filter("URLRewrite", "urlRewrite", fields)


def mirror(backend: Json, **fields: object) -> Json:
    return _filter("RequestMirror", "requestMirror", {"backendRef": backend, **fields})


def cors(**fields: object) -> Json:
    return _filter("CORS", "cors", fields)


def full_path(path: str) -> Json:
    return {"type": "ReplaceFullPath", "replaceFullPath": path}


def prefix(path: str) -> Json:
    return {"type": "ReplacePrefixMatch", "replacePrefixMatch": path}


def grant(name: str, from_kind: str, to_kind: str, to_name: str | None = None) -> Json:
    source = {"group": GROUP, "kind": from_kind, "namespace": HOME}
    return resource("ReferenceGrant", name, spec={"from": [source], "to": [present(group="", kind=to_kind, name=to_name)]})


def tls_policy(name: str, target: str, section: str | None = None, **validation: object) -> Json:
    defaults = {"hostname": "backend.test", "caCertificateRefs": [ca_ref("ca")]}
    targets = [ref(target, group="", kind="Service", sectionName=section)]
    return resource("BackendTLSPolicy", name, spec={"targetRefs": targets, "validation": present(**defaults | validation)})
