"""The specification's routing rules for the generated objects. The model says who is right when the proxies differ."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from ..harness.api import Json
from ..harness.traffic import TLS_SCHEMES, Request
from .generate import NAMES

COMPARED = {"result", "method", "path", "> host", "< location"} | {
    f"{side} {name}" for side in "<>" for name in [*NAMES, "x-rule"]
}
DEFAULT_PORTS = {"http": 80, "https": 443}


def comparable(facts: Json) -> Json:
    """Leaves out what the specification does not decide, such as the headers of errors and the case of a redirect's host."""
    if "< location" in facts:
        url = urlsplit(facts["< location"])
        facts = facts | {"< location": url._replace(netloc=url.netloc.lower()).geturl()}
    keys = COMPARED if "path" in facts else {"result", "< location"}
    return {key: facts[key] for key in sorted(keys & facts.keys())}


def _specificity(hostname: str | None, host: str) -> tuple[int, int] | None:
    """Lower is more specific, and None is no match."""
    if not hostname:
        return (0, 0)
    if hostname.startswith("*"):
        return (0, -len(hostname)) if host.endswith(hostname[1:]) else None
    return (-len(hostname), -len(hostname)) if hostname == host else None


def _holds(condition: Json, value: str | None) -> bool:
    if value is None:
        return False
    if condition["type"] == "PathPrefix":
        return f"{value}/".startswith(condition["value"].rstrip("/") + "/")
    return bool(value == condition["value"] if condition["type"] == "Exact" else re.fullmatch(condition["value"], value))


def _match_rank(match: Json, request: Request) -> Json | None:
    headers = {name.lower(): value for name, value in request.headers.items()}
    if not all(_holds(one, headers.get(one["name"].lower())) for one in match.get("headers", [])):
        return None
    by_headers = {"headers": -len(match.get("headers", []))}
    if request.scheme == "grpc":
        wanted, called = match.get("method", {}), dict(zip(("service", "method"), request.path.split("/")[1:], strict=True))
        if any(wanted.get(part, name) != name for part, name in called.items()):
            return None
        return {part: -len(wanted.get(part, "")) for part in called} | by_headers
    path, query, parameters = match["path"], match.get("queryParams", []), dict(parse_qsl(request.query))
    if not _holds(path, request.path) or match.get("method", request.method) != request.method:
        return None
    if not all(_holds(one, parameters.get(one["name"])) for one in query):
        return None
    by_path = {"exact path": path["type"] != "Exact", "prefix": -len(path["value"])}
    return by_path | {"method": "method" not in match} | by_headers | {"query": -len(query)}


@dataclass
class Candidate:
    """A match that holds for a request. `rank` has the criteria of precedence in their order; lower values win."""

    listener: Json
    route: Json
    rule: Json
    match: Json
    rank: Json

    def readings(self) -> list[list[Any]]:
        """The rank under each reading of two open points.

        A route's hostname may count before or after the listener narrows it, and a prefix with or without its last slash.
        """
        hostnames = [{}, {"hostname": min(self.rank["hostname"], self.rank["listener"])}]
        prefixes = [{}, {"prefix": -len(self.match["path"]["value"].rstrip("/"))} if "path" in self.match else {}]
        return [list((self.rank | hostname | prefix).values()) for hostname in hostnames for prefix in prefixes]


def _route_candidates(listener: Json, route: Json, request: Request) -> Iterator[Candidate]:
    spec, metadata = route["spec"], route["metadata"]
    parent = spec["parentRefs"][0]
    if parent.get("sectionName", listener["name"]) != listener["name"] or parent.get("port", request.port) != request.port:
        return
    hostname = min(filter(None, (_specificity(name, request.host) for name in spec.get("hostnames", [None]))), default=None)
    if hostname is None:
        return
    by_host = {"listener": _specificity(listener.get("hostname"), request.host), "hostname": hostname}
    for index, rule in enumerate(spec["rules"]):
        for match in rule.get("matches", [{}]):
            if rank := _match_rank(match, request):
                ties = {"route": (metadata["creationTimestamp"], metadata["name"]), "rule": index}
                yield Candidate(listener, route, rule, match, by_host | rank | ties)


def _listeners_by_rank(listeners: list[Json], request: Request) -> dict[tuple[int, int], Json]:
    on_port = [one for one in listeners if one["port"] == request.port]
    return {rank: one for one in on_port if (rank := _specificity(one.get("hostname"), request.host))}


def candidates(listeners: list[Json], routes: list[Json], request: Request) -> list[Candidate]:
    matching = _listeners_by_rank(listeners, request).values()
    return [one for listener in matching for route in routes for one in _route_candidates(listener, route, request)]


@dataclass
class Decision:
    winner: Candidate | None
    # Including those on less specific listeners.
    candidates: list[Candidate]


def decide(listeners: list[Json], routes: list[Json], request: Request) -> Decision | None:
    """Takes routes as stored, with their defaults. Returns None if the specification leaves the choice open."""
    matching = _listeners_by_rank(listeners, request)
    if not matching and request.scheme in TLS_SCHEMES:
        return None
    found = candidates(listeners, routes, request)
    eligible = [one for one in found if one.rank["listener"] == min(matching)]
    if not eligible:
        return Decision(None, found)
    if len(eligible) > 1 and any(one.match.get("path", {}).get("type") == "RegularExpression" for one in eligible):
        return None
    winners = {ranks.index(min(ranks)) for ranks in zip(*(one.readings() for one in eligible), strict=True)}
    return Decision(eligible[winners.pop()], found) if len(winners) == 1 else None


def filter_of(rule: Json, key: str) -> Json:
    return next((one[key] for one in rule["filters"] if key in one), {})


def _target(modifier: Json, match: Json, request: Request) -> str:
    path: str = modifier.get("replaceFullPath", request.path)
    if "replacePrefixMatch" in modifier:
        path = modifier["replacePrefixMatch"].rstrip("/") + path.removeprefix(match["path"]["value"].rstrip("/")) or "/"
    return f"{path}?{request.query}" if request.query else path


def _location(redirect: Json, match: Json, request: Request) -> str:
    scheme = redirect.get("scheme", "https" if request.scheme in TLS_SCHEMES else "http")
    port = redirect.get("port", DEFAULT_PORTS[scheme] if "scheme" in redirect else request.port)
    authority = redirect.get("hostname", request.host) + ("" if port == DEFAULT_PORTS[scheme] else f":{port}")
    return f"{scheme}://{authority}{_target(redirect.get('path', {}), match, request)}"


def _changed(side: str, headers: dict[str, str], changes: Json) -> Json:
    headers = {name.lower(): value for name, value in headers.items()}
    headers |= {one["name"].lower(): one["value"] for one in changes.get("set", [])}
    for one in changes.get("add", []):
        name = one["name"].lower()
        headers[name] = f"{headers[name]},{one['value']}" if name in headers else one["value"]
    removed = [name.lower() for name in changes.get("remove", [])]
    return {f"{side} {name}": value for name, value in headers.items() if name not in removed}


def outcome(candidate: Candidate | None, request: Request) -> Json:
    is_grpc = request.scheme == "grpc"
    if not candidate:
        return {"result": "UNIMPLEMENTED" if is_grpc else 404}
    rule = candidate.rule
    if redirect := filter_of(rule, "requestRedirect"):
        return {"result": redirect["statusCode"], "< location": _location(redirect, candidate.match, request)}
    (backend,) = (one["name"] for one in rule["backendRefs"] if one["weight"])
    if backend == "missing":
        return {"result": "UNAVAILABLE" if is_grpc else 500}
    rewrite = filter_of(rule, "urlRewrite")
    facts = {"result": backend, "path": _target(rewrite.get("path", {}), candidate.match, request)}
    if not is_grpc:
        facts |= {"method": request.method, "> host": rewrite.get("hostname", request.authority)}
    replied = {name.removeprefix("reply-"): value for name, value in request.headers.items() if name.startswith("reply-")}
    facts |= _changed(">", request.headers, filter_of(rule, "requestHeaderModifier"))
    return comparable(facts | _changed("<", replied, filter_of(rule, "responseHeaderModifier")))
