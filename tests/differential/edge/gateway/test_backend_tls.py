"""BackendTLSPolicy and the Gateway's client certificate."""

import pytest

from .harness import pki
from .harness.api import Json
from .harness.backends import Backend, Port
from .harness.cluster import ACCEPTED, HEALTHY, Cluster
from .harness.objects import ca_bundle, ca_ref, grant, listener, parent, ref, route, rule, secret, service, tls_policy, to
from .harness.traffic import SERVER_ERROR, Client
from .harness.wait import until

SECURE = to("a", Port.HTTPS)


def alt_names(*names: str) -> Json:
    return {
        "subjectAltNames": [
            {"type": "URI", "uri": name} if "://" in name else {"type": "Hostname", "hostname": name} for name in names
        ]
    }


CASES = {
    "hostname": ({"hostname": "alias.test"}, {"sni": "alias.test", "> host": "www.shop.test", "client": None}),
    "wrong hostname": ({"hostname": "wrong.test"}, SERVER_ERROR),
    "wrong CA": ({"caCertificateRefs": [ca_ref("other-ca")]}, SERVER_ERROR),
    "DNS name in place of the hostname": (alt_names("alias.test") | {"hostname": "wrong.test"}, {"sni": "wrong.test"}),
    "wrong DNS name": (alt_names("wrong.test"), SERVER_ERROR),
    "URI": (alt_names("spiffe://shop.test/backend"), "a"),
    "wrong URI": (alt_names("spiffe://shop.test/back"), SERVER_ERROR),
    "one of several names": (alt_names("wrong.test", "spiffe://shop.test/backend"), "a"),
    "URI from the wrong CA": (
        alt_names("spiffe://shop.test/backend") | {"caCertificateRefs": [ca_ref("other-ca")]},
        SERVER_ERROR,
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_verification(cluster: Cluster, shared: Json, client: Client, backends: dict[str, Backend], case: str) -> None:
    fields, expected = CASES[case]
    # The twin has the same endpoint under a valid policy. Its connections must not be reused.
    cluster.create(*service("twin", backends["a"], clusterIP="None"))
    policy = cluster.create(tls_policy("twin", "twin"), tls_policy("policy", "a", **fields))
    cluster.attach(route("web", shared, rule(SECURE), rule(to("twin", Port.HTTPS), "/twin")))
    cluster.expect_parent(policy, parent(shared), **ACCEPTED)
    client.expect({"/twin": {"sni": "backend.test"}, "/": expected, "https://www.shop.test": expected})


@pytest.mark.parametrize(
    ("authority", "reason"),
    [
        (ca_ref("missing"), "InvalidCACertificateRef"),
        (ca_ref("empty"), "InvalidCACertificateRef"),
        (ca_ref("ca", "Vault"), "InvalidKind"),
    ],
)
def test_invalid_ca_fails_closed(cluster: Cluster, shared: Json, client: Client, authority: Json, reason: str) -> None:
    policy = cluster.create(tls_policy("policy", "a", caCertificateRefs=[authority]))
    cluster.expect_parent(cluster.create(route("web", shared, rule(SECURE), rule("a", "/plain"))), Accepted=True)
    cluster.expect_parent(policy, Accepted="False/NoValidCACertificate", ResolvedRefs=f"False/{reason}")
    client.expect({"/": SERVER_ERROR, "/plain": SERVER_ERROR})


def test_system_roots_do_not_trust_a_private_ca(cluster: Cluster, shared: Json, client: Client) -> None:
    policy = cluster.create(tls_policy("policy", "a", caCertificateRefs=None, wellKnownCACertificates="System"))
    cluster.create(route("web", shared, rule(SECURE)))
    cluster.expect_parent(policy, Accepted={"True/Accepted", "False/Invalid"})
    client.expect({"/": SERVER_ERROR})
    cluster.api.patch(policy, spec={"validation": {"wellKnownCACertificates": "shop.test/roots"}})
    cluster.expect_parent(policy, Accepted="False/Invalid")


def test_policy_and_ca_are_followed(cluster: Cluster, shared: Json, client: Client) -> None:
    authority = cluster.create(ca_bundle("changing", pki.CA))
    web = cluster.attach(route("web", shared, rule(SECURE)))
    policy = cluster.create(tls_policy("policy", "a", caCertificateRefs=[ca_ref("changing")]))
    client.expect({"/": {"sni": "backend.test"}})
    cluster.expect_parent(cluster.api.patch(policy, spec={"validation": {"hostname": "alias.test"}}), **ACCEPTED)
    client.expect({"/": {"sni": "alias.test"}})
    for text, valid, result in [
        (pki.OTHER_CA.certificate, True, SERVER_ERROR),
        ("", False, SERVER_ERROR),
        (pki.CA.certificate, True, "a"),
    ]:
        cluster.api.patch(authority, data={"ca.crt": text})
        cluster.expect_parent(policy, Accepted=valid, ResolvedRefs=valid)
        client.expect({"/": result})
    cluster.api.delete(web)
    until("the policy has no ancestor", lambda: not cluster.status(policy)["ancestors"])


@pytest.mark.parametrize("section", [None, "https"])
def test_first_policy_wins(cluster: Cluster, shared: Json, client: Client, section: str | None) -> None:
    first = cluster.create(tls_policy("first", "a", section))
    second = cluster.create(tls_policy("second", "a", section, hostname="alias.test"))
    cluster.attach(route("web", shared, rule(SECURE)))
    cluster.expect_parent(first, **ACCEPTED)
    cluster.expect_parent(second, Accepted="False/Conflicted")
    client.expect({"/": {"sni": "backend.test"}})
    cluster.api.delete(first)
    cluster.expect_parent(second, **ACCEPTED)
    client.expect({"/": {"sni": "alias.test"}})


def test_policy_for_a_port_outranks_that_for_the_service(cluster: Cluster, shared: Json, client: Client) -> None:
    policies = [tls_policy("all", "a"), tls_policy("port", "a", "https", hostname="alias.test")]
    cluster.create(*policies, tls_policy("other-port", "b", "https"))
    cluster.attach(route("web", shared, rule(SECURE), rule("b", "/plain"), hosts=["www.shop.test"]))
    cluster.attach(route("api", shared, rule(to("a", Port.GRPCS)), hosts=["api.test"], kind="GRPCRoute"))
    for policy in policies:
        cluster.expect_parent(policy, **ACCEPTED)
    client.expect({"/": {"sni": "alias.test"}, "/plain": "b", "grpc://api.test/x/y": "a"})


def test_each_gateway_presents_its_own_certificate(cluster: Cluster, shared: Json) -> None:
    cluster.create(secret("client", pki.CLIENT), secret("red/client", pki.OTHER_CLIENT), grant("red/permit", "Gateway", "Secret"))
    own, granted = (
        cluster.gateway(listener("http"), tls={"backend": {"clientCertificateRef": ref(name)}})
        for name in ("client", "red/client")
    )
    policy = cluster.create(route("web", [own, granted, shared], rule(SECURE)), tls_policy("policy", "a"))
    cluster.expect(own, **HEALTHY)
    for gateway, name in [(own, "client"), (granted, "other-client"), (shared, None)]:
        cluster.expect_parent(policy, parent(gateway), **ACCEPTED)
        cluster.client(gateway).expect({"/": {"result": "a", "client": name}})


def test_invalid_client_certificate(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("http"))
    for certificate, reason in [
        (ref("missing"), "InvalidClientCertificateRef"),
        (ref("malformed"), "InvalidClientCertificateRef"),
        (ref("site", group="shop.test"), "InvalidClientCertificateRef"),
        (ref("site", kind="Vault"), "InvalidClientCertificateRef"),
        (ref("red/site"), "RefNotPermitted"),
    ]:
        cluster.api.patch(
            gateway, spec={"tls": {"backend": {"clientCertificateRef": {"group": "", "kind": "Secret"} | certificate}}}
        )
        cluster.expect(gateway, Accepted="True/Accepted", ResolvedRefs=f"False/{reason}")
