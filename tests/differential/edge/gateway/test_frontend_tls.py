"""HTTPS listeners: certificates, misdirected requests and client certificates."""

import pytest

from .harness import pki
from .harness.api import Json
from .harness.cluster import HEALTHY, Cluster
from .harness.objects import ca_bundle, ca_ref, grant, listener, parent, present, route, rule, secret, terminate
from .harness.traffic import NOT_SERVED, REJECTED, Request


def validation(*refs: Json, mode: str | None = None) -> Json:
    return {"validation": present(caCertificateRefs=refs, mode=mode)}


def visit(port: int, identity: pki.Identity | None) -> Request:
    return Request(f"https://www.shop.test:{port}", identity=identity)


@pytest.mark.parametrize(
    ("tls", "reason"),
    [
        (terminate("missing"), "InvalidCertificateRef"),
        (terminate("malformed"), "InvalidCertificateRef"),
        (terminate(group="shop.test"), "InvalidCertificateRef"),
        (terminate(kind="Vault"), "InvalidCertificateRef"),
        (terminate("red/site"), "RefNotPermitted"),
        (terminate("red/missing"), "RefNotPermitted"),
    ],
)
def test_invalid_certificate(cluster: Cluster, tls: Json, reason: str) -> None:
    gateway = cluster.gateway(listener("https", "HTTPS", tls=tls))
    cluster.create(route("web", gateway, rule("missing")))
    cluster.expect_listener(
        gateway, "https", ResolvedRefs=f"False/{reason}", Programmed=False, attachedRoutes=1, kinds=["GRPCRoute", "HTTPRoute"]
    )


def test_grant_admits_a_certificate_until_it_is_deleted(cluster: Cluster) -> None:
    cluster.create(grant("red/other-name", "Gateway", "Secret", "other"), grant("red/other-kind", "ListenerSet", "Secret"))
    gateway = cluster.gateway(listener("http"), listener("https", "HTTPS", tls=terminate("red/site")))
    client = cluster.client(gateway)
    for name in (None, "site"):
        cluster.expect_listener(gateway, "https", ResolvedRefs="False/RefNotPermitted")
        permit = cluster.create(grant("red/permit", "Gateway", "Secret", name))
        cluster.expect_listener(gateway, "https", **HEALTHY)
        client.expect({"https://x": {"certificate": "site"}})
        cluster.api.delete(permit)
        client.expect({"https://x": NOT_SERVED})


def test_server_name_selects_the_current_certificate(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("any", "HTTPS", tls=terminate("late")), listener("shop", "HTTPS", hostname="*.shop.test"))
    cluster.expect_listener(gateway, "any", ResolvedRefs=False)
    late = cluster.create(secret("late", pki.Identity("self-signed", "*", "*.test", use_rsa=True)))
    cluster.expect_listener(gateway, "any", **HEALTHY)
    client = cluster.client(gateway)
    client.expect({"https://x.test": {"certificate": "self-signed"}, "https://x.shop.test": {"certificate": "site"}})
    cluster.api.patch(late, stringData=secret("late", pki.Identity("renewed", "x.test"))["stringData"])
    client.expect({"https://x.test": {"certificate": "renewed"}})


def test_host_of_another_listener_is_misdirected(cluster: Cluster) -> None:
    hostnames = {"a": None, "b": "*.shop.test", "c": "www.shop.test"}
    alone = listener("alone", "HTTPS", 8443, hostname="www.shop.test")
    gateway = cluster.gateway(alone, *(listener(name, "HTTPS", hostname=hostname) for name, hostname in hostnames.items()))
    cluster.attach(
        *(route(name, parent(gateway, name), rule(name)) for name in hostnames),
        route("alone", parent(gateway, "alone"), rule("a")),
    )
    chosen = {"x.test": "a", "y.test": "a", "x.shop.test": "b", "y.shop.test": "b", "www.shop.test": "c"}
    client = cluster.client(gateway)
    for scheme in ("https", "h2"):
        client.expect(
            {
                Request(f"{scheme}://{host}", sni=sni): chosen[host] if chosen[host] == chosen[sni] else 421
                for host in chosen
                for sni in chosen
            }
        )
    client.expect({"https://www.shop.test:8443": "a", Request("https://x.test:8443", sni="www.shop.test"): 404})


def test_client_certificates_by_port(cluster: Cluster) -> None:
    rotating = cluster.create(ca_bundle("rotating", pki.CA))
    per_port = [{"port": 444, "tls": validation(ca_ref("other-ca"))}, {"port": 445, "tls": {}}]
    admitted = {443: [pki.CLIENT], 444: [pki.OTHER_CLIENT], 445: [pki.CLIENT, pki.OTHER_CLIENT, None]}
    gateway = cluster.gateway(
        *(listener(f"https-{port}", "HTTPS", port) for port in admitted),
        tls={"frontend": {"default": validation(ca_ref("rotating")), "perPort": per_port}},
    )
    cluster.attach(route("web", gateway, rule("a")))
    client = cluster.client(gateway)
    client.expect({visit(port, who): "a" if who in admitted[port] else REJECTED for port in admitted for who in admitted[445]})
    cluster.api.patch(rotating, data={"ca.crt": pki.OTHER_CA.certificate})
    client.expect({visit(443, pki.OTHER_CLIENT): "a", visit(443, pki.CLIENT): REJECTED})


def test_insecure_fallback(cluster: Cluster) -> None:
    lax, strict = (
        {"frontend": {"default": validation(ca_ref("ca"), mode=mode)}} for mode in ("AllowInsecureFallback", "AllowValidOnly")
    )
    gateway = cluster.gateway(listener("https", "HTTPS"), tls=lax)
    cluster.attach(route("web", gateway, rule("a")))
    cluster.expect(gateway, InsecureFrontendValidationMode="True/ConfigurationChanged")
    client = cluster.client(gateway)
    client.expect({visit(443, who): "a" for who in (pki.CLIENT, pki.OTHER_CLIENT, None)})
    cluster.expect(cluster.api.patch(gateway, spec={"tls": strict}), InsecureFrontendValidationMode=None)
    client.expect({visit(443, pki.CLIENT): "a", visit(443, None): REJECTED})


def test_invalid_client_ca_closes_only_its_listeners(cluster: Cluster) -> None:
    refs = {
        444: [ca_ref("empty")],
        445: [ca_ref("a", "Service")],
        446: [ca_ref("red/ca")],
        447: [ca_ref("missing"), ca_ref("ca")],
    }
    reasons = {
        443: "InvalidCACertificateRef",
        444: "InvalidCACertificateRef",
        445: "InvalidCACertificateKind",
        446: "RefNotPermitted",
    }
    per_port = [{"port": port, "tls": validation(*refs[port])} for port in refs]
    gateway = cluster.gateway(
        listener("http"),
        *(listener(f"https-{port}", "HTTPS", port) for port in (443, *refs)),
        tls={"frontend": {"default": validation(ca_ref("missing")), "perPort": per_port}},
    )
    cluster.attach(route("web", gateway, rule("a")))
    cluster.expect_listener(gateway, "http", **HEALTHY)
    cluster.expect_listener(gateway, "https-447", Accepted=True, ResolvedRefs="False/InvalidCACertificateRef")
    for port, reason in reasons.items():
        cluster.expect_listener(
            gateway, f"https-{port}", Accepted="False/NoValidCACertificate", ResolvedRefs=f"False/{reason}", Programmed=False
        )
    client = cluster.client(gateway)
    client.expect({"/": "a", visit(443, None): NOT_SERVED, visit(446, pki.CLIENT): NOT_SERVED})
    cluster.create(grant("red/permit", "Gateway", "ConfigMap"))
    cluster.expect_listener(gateway, "https-446", **HEALTHY)
    client.expect({visit(446, pki.CLIENT): "a"})
