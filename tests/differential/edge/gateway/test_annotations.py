"""Logins and rate limits on routes."""

from .harness.api import Json
from .harness.cluster import Cluster
from .harness.objects import config_map, grant, resource, route, rule
from .harness.traffic import Client, Request


def annotated(item: Json, **options: str) -> Json:
    item["metadata"]["annotations"] = {"ingress.keelson.io/" + name.replace("_", "-"): value for name, value in options.items()}
    return item


def test_password_follows_its_secret(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(route("open", shared, rule("a")))
    admin = cluster.create(annotated(route("admin", shared, rule("a", "/admin")), auth_type="basic", auth_secret="users"))
    cluster.expect_parent(admin, ResolvedRefs="False/InvalidSecret")
    signed_in = Request("/admin", {"Authorization": "Basic dTpw"})
    client.expect({"/": "a", signed_in: 503})
    users = cluster.create(resource("Secret", "users", "v1", stringData={"auth": "u:{PLAIN}p"}))
    cluster.expect_parent(admin, ResolvedRefs=True)
    client.expect({"/admin": 401, "/admin;a": 401, signed_in: "a"})
    cluster.api.delete(users)
    client.expect({signed_in: 503})


def test_authenticator_needs_a_grant_and_its_headers(cluster: Cluster, shared: Json, client: Client) -> None:
    web = cluster.create(annotated(route("web", shared, rule("a")), auth_url="http://b.red.svc/", auth_proxy_set_headers="extra"))
    cluster.expect_parent(web, ResolvedRefs="False/RefNotPermitted")
    client.expect({"/": 503})
    cluster.create(config_map("extra", {"X-Team": "red"}))
    client.expect({"/": 500})
    cluster.create(grant("red/login", "HTTPRoute", "Service"))
    client.expect({"/": "a"})


def test_rate_limit(cluster: Cluster, shared: Json, client: Client) -> None:
    limited = annotated(route("limited", shared, rule("a", "/limited")), limit_rpm="1", limit_burst_multiplier="1")
    cluster.attach(limited, route("open", shared, rule("b")))
    client.expect({"/": "b"})
    assert [client.send("/limited")["result"] for _ in range(3)] == ["a", "a", 503]
