"""The CORS filter."""

import pytest

from .harness.api import Json
from .harness.cluster import Cluster
from .harness.objects import cors, present, route, rule
from .harness.traffic import Client, Request

APP = "https://app.test"
LISTED = {
    "allowOrigins": [APP],
    "allowMethods": ["PUT", "DELETE"],
    "allowHeaders": ["x-a", "x-b"],
    "exposeHeaders": ["x-c"],
    "allowCredentials": True,
    "maxAge": 90,
}
WILD = {"allowOrigins": ["*"], "allowMethods": ["*"], "allowHeaders": ["*"]}


def preflight(origin: str = APP, headers: str | None = "x-a", method: str = "OPTIONS") -> Request:
    fields = {"Origin": origin, "Access-Control-Request-Method": "PUT", "Access-Control-Request-Headers": headers}
    return Request("/", present(**fields), method)


def answer(result: object = None, **headers: object) -> Json:
    return {"result": result or {200, 204}} | {
        f"< access-control-{name.replace('_', '-')}": value for name, value in headers.items()
    }


CASES = {
    "lists": (
        LISTED,
        {
            preflight(): answer(
                allow_origin=APP,
                allow_methods={"PUT,DELETE", "PUT, DELETE"},
                allow_headers={"x-a,x-b", "x-a, x-b"},
                expose_headers="x-c",
                allow_credentials="true",
                max_age="90",
            ),
            preflight("https://other.test"): answer({200, 204, 403}, allow_origin=None, allow_credentials=None),
            preflight(method="GET"): answer("a", allow_origin=APP, allow_credentials="true", expose_headers="x-c"),
            Request("/", {"Origin": "https://other.test"}): answer("a", allow_origin=None),
            Request("/", {"Origin": APP, "reply-access-control-allow-origin": "*"}): answer("a", allow_origin=APP),
            Request("/", method="OPTIONS"): answer("a", allow_origin=None),
        },
    ),
    "wildcards": (
        WILD,
        {
            preflight(): answer(
                allow_origin={APP, "*"},
                allow_methods={"PUT", "*"},
                allow_headers={"x-a", "*"},
                allow_credentials=None,
                max_age="5",
            ),
            Request("/", {"Origin": f"{APP}:99", "Cookie": "k=v"}): answer("a", allow_origin=f"{APP}:99", allow_credentials=None),
        },
    ),
    "wildcards with credentials": (
        WILD | {"allowCredentials": True},
        {
            preflight(): answer(allow_origin=APP, allow_methods="PUT", allow_headers="x-a", allow_credentials="true"),
            preflight(headers=None): answer(allow_origin=APP, allow_headers=None),
            Request("/", {"Origin": APP}): answer("a", allow_origin=APP, allow_credentials="true"),
        },
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_answers(cluster: Cluster, shared: Json, client: Client, case: str) -> None:
    fields, table = CASES[case]
    cluster.attach(route("web", shared, rule("a", filters=[cors(**fields)])))
    client.expect(table)


def test_origins(cluster: Cluster, shared: Json, client: Client) -> None:
    origins = ["https://*.app.test", "http://port.test:81", "https://default.test:443"]
    cluster.attach(route("web", shared, rule("a", filters=[cors(allowOrigins=origins)])))
    allowed = ["https://x.app.test", "https://x.y.app.test", "http://port.test:81", "https://default.test"]
    denied = [APP, "https://xapp.test", "http://x.app.test", "https://x.app.test:81", "https://x.app.test.x", "http://port.test"]
    client.expect(
        {preflight(one): {"< access-control-allow-origin": one if one in allowed else None} for one in allowed + denied}
    )


def test_no_wildcard_is_exposed_with_credentials(cluster: Cluster, shared: Json, client: Client) -> None:
    cluster.attach(
        route("web", shared, rule("b", filters=[cors(allowOrigins=[APP], exposeHeaders=["*"], allowCredentials=True)]))
    )
    client.expect({"/": "b"})
    assert "*" not in client.send(Request("/", {"Origin": APP})).get("< access-control-expose-headers", "")
