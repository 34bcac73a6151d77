"""Random listeners, routes and requests. The vocabulary is small, so that rules often compete for a request.

Traefik 3.7.1 refuses empty rewrites, redirects with 303, 307 or 308, and response header changes for gRPC. None are generated.
"""

from random import Random

from ..harness import objects
from ..harness.api import Json
from ..harness.backends import Port
from ..harness.traffic import Request

# For each route kind: the listeners' ports, each with its protocol and the schemes that clients use.
PORTS = {
    "HTTPRoute": {7001: ("HTTP", ["http", "http", "h2c"]), 7002: ("HTTPS", ["https", "h2"])},
    "GRPCRoute": {7003: ("HTTP", ["grpc"]), 7004: ("HTTP", ["grpc"])},
}
HOSTNAMES = ["www.shop.test", "m.eu.shop.test", "blog.test", "*.shop.test", "*.eu.shop.test", "*.test"]
HOSTS = ["www.shop.test", "WWW.Shop.test", "m.eu.shop.test", "x.eu.shop.test", "shop.test", "blog.test", "other.example"]
PATHS = ["/", "/api", "/api/", "/api/v1", "/api/v1/items", "/apis", "/API", "/img", "/img/a.png"]
SUFFIXES = ["", "", "", "/", "/7", "/x/y/", "s", "/a%20b"]
METHODS = ["GET", "POST", "DELETE"]
SERVICES = ["shop.Cart", "shop.Carts", "Stock"]
CALLS = ["Get", "GetAll", "Put"]
NAMES = ["x-one", "x-two", "x-three"]
VALUES = ["on", "on", "On", "off"]


class Generator:
    def __init__(self, seed: int, kind: str) -> None:
        self.random = Random(f"{seed} {kind}")
        self.kind = kind

    def _chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def _maybe(self, probability: float, choices: list[str]) -> str | None:
        return self.random.choice(choices) if self._chance(probability) else None

    def _pairs(self, probability: float, values: list[str]) -> dict[str, str]:
        return {
            name.title() if self._chance(0.2) else name: self.random.choice(values) for name in NAMES if self._chance(probability)
        }

    def listeners(self) -> list[Json]:
        listeners = []
        for port, (protocol, _) in PORTS[self.kind].items():
            hostnames = dict.fromkeys([self._maybe(0.3, HOSTNAMES), *self.random.sample(HOSTNAMES, self.random.randint(0, 2))])
            listeners += [objects.listener(f"l{port}-{n}", protocol, port, hostname=name) for n, name in enumerate(hostnames)]
        return listeners

    def route(self, name: str, gateways: list[Json], listeners: list[Json]) -> Json:
        chosen = self.random.choice(listeners)
        section, port = chosen["name"] if self._chance(0.25) else None, chosen["port"] if self._chance(0.2) else None
        rules = [self._rule(f"{name}/{n}") for n in range(self.random.randint(1, 4))]
        hosts = self.random.sample(HOSTNAMES, self.random.randint(0, 2))
        return objects.route(name, [objects.parent(one, section, port) for one in gateways], *rules, hosts=hosts, kind=self.kind)

    def _match(self) -> Json:
        # Expressions are anchored, because the specification leaves open whether they match the whole value.
        values = [*VALUES, "~^o[a-z]+$"]
        if self.kind == "GRPCRoute":
            return objects.grpc_match(self._maybe(0.8, SERVICES), self._maybe(0.6, CALLS), self._pairs(0.2, values))
        path = "~^/[a-z]+/[0-9]+$" if self._chance(0.05) else self.random.choice(["", "", "="]) + self.random.choice(PATHS)
        return objects.match(path, self._pairs(0.15, values), self._pairs(0.1, values), self._maybe(0.2, METHODS))

    def _header_changes(self, label: str) -> Json:
        """Changes each header in at most one way, because the order of the ways is not specified."""
        verbs = self._pairs(0.4, ["set", "add", "remove"])
        changes: Json = {verb: {name: verb for name in verbs if verbs[name] == verb} for verb in ("set", "add")}
        changes["set"]["x-rule"] = label
        return changes | {"remove": [name for name in verbs if verbs[name] == "remove"]}

    def _path_modifier(self, matches: list[Json]) -> Json | None:
        if len(matches) == 1 and matches[0]["path"]["type"] == "PathPrefix" and self._chance(0.7):
            return objects.prefix(self.random.choice(["/", "/new", "/new/deep"]))
        return objects.full_path(self.random.choice(["/", "/new", "/new/"])) if self._chance(0.5) else None

    def _rule(self, label: str) -> Json:
        matches = [self._match() for _ in range(self.random.choices([0, 1, 2], [1, 16, 6])[0])]
        is_http = self.kind == "HTTPRoute"
        if is_http and self._chance(0.15):
            redirect = objects.redirect(
                scheme=self._maybe(0.4, ["http", "https"]),
                hostname=self._maybe(0.5, ["moved.test"]),
                port=self.random.choice([None, None, 80, 443, 99]),
                path=self._path_modifier(matches),
                statusCode=self.random.choice([301, 302]),
            )
            return objects.rule(None, *matches, filters=[redirect])
        filters = [objects.request_headers(**self._header_changes(label))]
        if is_http and self._chance(0.3):
            filters.append(objects.response_headers(**self._header_changes(label)))
        if is_http and self._chance(0.35):
            path = self._path_modifier(matches)
            filters.append(objects.rewrite(hostname=self._maybe(0.4 if path else 1, ["inner.test"]), path=path))
        port = Port.HTTP if is_http else Port.GRPC
        used, unused = self.random.sample("abc", 2)
        backends = [objects.to("missing" if self._chance(0.05) else used, port)]
        if self._chance(0.2):
            backends.insert(0, objects.to(unused, port, weight=0))
        return objects.rule(backends, *matches, filters=filters)

    def request(self) -> Request:
        port, (_, schemes) = self.random.choice(list(PORTS[self.kind].items()))
        origin = f"{self.random.choice(schemes)}://{self.random.choice(HOSTS)}:{port}"
        headers = self._pairs(0.6, VALUES) | {f"reply-{name}": value for name, value in self._pairs(0.4, VALUES).items()}
        if self.kind == "GRPCRoute":
            return Request(f"{origin}/{self.random.choice(SERVICES)}/{self.random.choice(CALLS)}", headers)
        path = (self.random.choice(PATHS) + self.random.choice(SUFFIXES)).replace("//", "/")
        query = "&".join(f"{name}={value}" for name, value in self._pairs(0.5, VALUES).items())
        return Request(f"{origin}{path}?{query}", headers, self.random.choice(METHODS))
