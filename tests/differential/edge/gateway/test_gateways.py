"""GatewayClasses, Gateways, their listeners and their addresses."""

import pytest

from .harness.api import Json
from .harness.cluster import HEALTHY, PROGRAMMED, Cluster
from .harness.objects import CONTROLLER, HOME, gateway_class, listener, ref, route, rule
from .harness.traffic import NOT_SERVED, Request, exchange_http1
from .harness.wait import STARTUP_LIMIT_S, differences, until

FEATURES = {
    "BackendTLSPolicy": "SANValidation",
    "GRPCRoute": "NamedRouteRule",
    "Gateway": """AddressEmpty BackendClientCertificate FrontendClientCertificateValidation
        FrontendClientCertificateValidationInsecureFallback HTTPListenerIsolation HTTPSListenerDetectMisdirectedRequests
        InfrastructurePropagation Port8080 StaticAddresses""",
    "HTTPRoute": """303RedirectStatusCode 307RedirectStatusCode 308RedirectStatusCode BackendProtocolH2C BackendProtocolWebSocket
        BackendRequestHeaderModification BackendTimeout CORS DestinationPortMatching HostRewrite MethodMatching NamedRouteRule
        ParentRefPort PathRedirect PathRewrite PortRedirect QueryParamMatching RequestMirror RequestMultipleMirrors
        RequestPercentageMirror RequestTimeout ResponseHeaderModification SchemeRedirect""",
    "ListenerSet": "",
    "ReferenceGrant": "",
    "TCPRoute": "",
    "TLSRoute": "ModeMixed ModeTerminate",
    "UDPRoute": "",
}
WEB_KINDS = ["GRPCRoute", "HTTPRoute"]
UNKNOWN = ref("missing", group="shop.test", kind="Tuning")


def test_default_class_lists_the_standard_features(cluster: Cluster) -> None:
    stored = cluster.api.get(gateway_class("keelson"))
    assert stored["spec"]["controllerName"] == CONTROLLER
    names = sorted(kind + suffix for kind, suffixes in FEATURES.items() for suffix in ["", *suffixes.split()])
    assert [feature["name"] for feature in stored["status"]["supportedFeatures"]] == names


def test_only_classes_of_this_controller_are_served(cluster: Cluster) -> None:
    foreign = [
        cluster.create(gateway_class("foreign", "shop.test/other")),
        cluster.gateway(listener("http"), gatewayClassName="foreign"),
    ]
    early = cluster.gateway(listener("http"), gatewayClassName="second")
    second = cluster.create(gateway_class("second"))
    cluster.expect(second, Accepted="True/Accepted")
    cluster.expect(early, **PROGRAMMED)
    cluster.expect(cluster.api.patch(second, spec={"description": "edited"}), Accepted="True/Accepted")
    assert [cluster.api.get(item) for item in foreign] == foreign
    assert not cluster.services(foreign[1])


def test_unknown_parameters_are_refused(cluster: Cluster) -> None:
    cluster.expect(cluster.create(gateway_class("tuned", parametersRef=UNKNOWN)), Accepted="False/InvalidParameters")
    gateway = cluster.gateway(listener("http"), infrastructure={"parametersRef": UNKNOWN})
    cluster.expect(gateway, Accepted="False/InvalidParameters", Programmed=False)


def test_kinds_follow_from_the_protocol(cluster: Cluster, shared: Json) -> None:
    cluster.expect(shared, **PROGRAMMED)
    for one in shared["spec"]["listeners"]:
        kinds = WEB_KINDS if one["protocol"].startswith("HTTP") else [f"{one['protocol']}Route"]
        cluster.expect_listener(shared, one["name"], **HEALTHY, kinds=kinds, attachedRoutes=0)


@pytest.mark.parametrize(
    ("protocol", "listed", "valid"),
    [
        ("HTTP", ["MailRoute"], []),
        ("HTTP", ["MailRoute", "HTTPRoute"], ["HTTPRoute"]),
        ("TLS", ["TCPRoute", "TLSRoute"], ["TLSRoute"]),
    ],
)
def test_invalid_kinds(cluster: Cluster, protocol: str, listed: list[str], valid: list[str]) -> None:
    gateway = cluster.gateway(listener("only", protocol, allowedRoutes={"kinds": [{"kind": kind} for kind in listed]}))
    cluster.expect_listener(gateway, "only", ResolvedRefs="False/InvalidRouteKinds", kinds=valid)
    cluster.expect_parent(
        cluster.create(route("api", gateway, rule("a"), kind="GRPCRoute")), Accepted="False/NotAllowedByListeners"
    )


def test_unsupported_protocol(cluster: Cluster) -> None:
    mail = listener("mail", "SMTP", 25)
    for gateway, accepted in [(cluster.gateway(mail), False), (cluster.gateway(mail, listener("http")), True)]:
        cluster.expect(gateway, Accepted=f"{accepted}/ListenersNotValid", Programmed=accepted)
        cluster.expect_listener(gateway, "mail", Accepted="False/UnsupportedProtocol", kinds=[], attachedRoutes=0)


def test_conflict_within_a_gateway_has_no_winner(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("http"), listener("tcp", "TCP"), listener("apart", port=81))
    cluster.expect(gateway, Accepted="True/ListenersNotValid")
    for name in ("http", "tcp"):
        cluster.expect_listener(gateway, name, Accepted=False, Conflicted="True/ProtocolConflict")
    cluster.attach(route("web", gateway, rule("a")))
    cluster.client(gateway).expect({"http://x:81": "a", "http://x": NOT_SERVED})


def test_listeners_change_without_closing_connections(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("old", port=81), listener("kept"))
    cluster.attach(route("web", gateway, rule("a")))
    client = cluster.client(gateway)
    client.expect({"http://x:81": "a", "/": "a"})
    with client.connect(80) as connection:
        assert exchange_http1(connection, Request("/"))["result"] == "a"
        cluster.api.patch(gateway, spec={"listeners": [listener("kept", hostname="*.shop.test"), listener("new", "HTTPS")]})
        cluster.expect_listener(gateway, "new", **HEALTHY, attachedRoutes=1)
        assert [one["name"] for one in cluster.status(gateway)["listeners"]] == ["kept", "new"]
        client.expect({"https://x": "a", "/": "a", "http://x": 404, "http://x:81": NOT_SERVED})
        assert [exchange_http1(connection, Request(url))["result"] for url in ("/", "http://x")] == ["a", 404]


def test_static_address(cluster: Cluster) -> None:
    usable, outside_pool = ({"type": "IPAddress", "value": f"198.51.100.{host}"} for host in (249, 20))
    gateway = cluster.gateway(listener("http"), addresses=[{"type": "shop.test/rack", "value": "7"}, outside_pool, usable])
    cluster.expect(gateway, Accepted="False/UnsupportedAddress")
    for addresses in ([outside_pool], [outside_pool, usable]):
        cluster.api.patch(gateway, spec={"addresses": addresses})
        cluster.expect(gateway, Accepted="True/Accepted", Programmed="False/AddressNotUsable")
    # The conformance suite reads the addresses from the first status of the new generation.
    cluster.expect(cluster.api.patch(gateway, spec={"addresses": [usable]}))
    assert cluster.status(gateway).get("addresses") == [usable]
    cluster.attach(route("web", gateway, rule("a")))
    cluster.expect(cluster.gateway(listener("http"), addresses=[usable]), Programmed="False/AddressNotUsable")
    cluster.client(gateway).expect({"/": "a"})


def test_address_without_a_value_is_assigned(cluster: Cluster) -> None:
    cluster.client(cluster.gateway(listener("http"), addresses=[{"type": "IPAddress"}])).expect({"/": 404})


def test_any_valid_name_gets_its_own_address(cluster: Cluster) -> None:
    # "a" is also the name of a backend's Service.
    gateways = [
        cluster.gateway(listener("l." * 40 + "l"), name=name) for name in ("a", "1.dotted", "n" * 63, "n" * 252, "n" * 253)
    ]
    cluster.create(route("web", gateways, rule("a")))
    clients = [cluster.client(gateway) for gateway in gateways]
    assert len({client.address for client in clients}) == len(gateways)
    for client in clients:
        client.expect({"/": "a"})


def test_service_follows_the_gateway(cluster: Cluster) -> None:
    gateway = cluster.gateway(listener("http"), infrastructure={"labels": {"old": "1"}, "annotations": {"old": "1"}})
    address = cluster.client(gateway).address
    (made,) = cluster.services(gateway)
    assert (made["metadata"]["namespace"], made["spec"]["type"]) == (HOME, "LoadBalancer")
    assert made["status"]["loadBalancer"]["ingress"][0]["ip"] == address

    def carries(expected: Json) -> bool:
        metadata = cluster.api.get(made).get("metadata", {})
        return not any(differences(expected, metadata.get(key, {})) for key in ("labels", "annotations"))

    assert carries({"old": "1"})
    change = {"old": None, "new": "2"}
    cluster.api.patch(gateway, spec={"infrastructure": {"labels": change, "annotations": change}})
    until("the Service has only the new labels and annotations", lambda: carries(change))
    cluster.api.delete(made)
    until(
        "the Service is back", lambda: any(one["metadata"]["uid"] != made["metadata"]["uid"] for one in cluster.services(gateway))
    )
    cluster.api.delete(gateway)
    until("the Service is deleted", lambda: not cluster.services(gateway), STARTUP_LIMIT_S)
