"""Where Traefik 3.7.1 departs from the specification.

An entry predicts Traefik's whole answer from one of the matching rules. None of them excuses Keelson.
"""

from collections.abc import Iterator
from dataclasses import replace
from urllib.parse import urlsplit

from ..harness.api import Json
from ..harness.traffic import Request
from .model import Candidate, Decision, candidates, filter_of, outcome

# The criterion on which Traefik's choice should have lost. It has not been seen to get the other criteria wrong.
PRECEDENCE = {
    "listener": "lets routes of a less specific listener answer",
    "hostname": "prefers a rule with a less specific hostname",
    "route": "does not break ties by the age and name of routes",
}
HTTP_PRECEDENCE = PRECEDENCE | {
    "prefix": "lets method, header and query matches outweigh a longer prefix",
}
GRPC_PRECEDENCE = PRECEDENCE | {
    "service": "prefers a rule that does not name the gRPC service",
    "method": "prefers a rule that does not name the gRPC method",
    "rule": "does not break ties by the order of gRPC rules",
}


def _answer(candidate: Candidate, request: Request) -> tuple[Json, list[str]]:
    """What Traefik makes of a rule, and the departures in that."""
    facts, departures = outcome(candidate, request), []
    if facts["result"] == "UNAVAILABLE":
        return {"result": "UNKNOWN"}, ["answers UNKNOWN for a missing gRPC backend"]
    if candidate.match.get("path", {}).get("value") == f"{request.path}/":
        unstripped = outcome(replace(candidate, match={"path": {"value": "/"}}), request)
        if unstripped != facts:
            facts, departures = unstripped, ["does not replace the prefix /x/ in the path /x"]
    redirect = filter_of(candidate.rule, "requestRedirect")
    if redirect and "scheme" not in redirect:
        url = urlsplit(facts["< location"])
        facts["< location"] = url._replace(scheme="", netloc=f"{url.hostname}:{redirect.get('port', request.port)}").geturl()
        departures.append("redirects without the request's scheme")
    elif "port" in redirect and not (url := urlsplit(facts["< location"])).port:
        facts["< location"] = url._replace(netloc=f"{url.hostname}:{redirect['port']}").geturl()
        departures.append("redirects with the scheme's default port")
    return facts, departures


def _choices(
    listeners: list[Json], routes: list[Json], decision: Decision, request: Request
) -> Iterator[tuple[Candidate, list[str]]]:
    """The rules that Traefik may choose, each with the departures in that choice."""
    winner = decision.winner
    known = GRPC_PRECEDENCE if request.scheme == "grpc" else HTTP_PRECEDENCE
    for one in sorted(decision.candidates, key=Candidate.readings):
        lost_on = next((key for key in one.rank if not winner or one.rank[key] != winner.rank[key]), None)
        if lost_on is None or lost_on in known:
            yield one, [known[lost_on]] if lost_on else []
    if request.path.endswith("/GetAll"):
        for one in candidates(listeners, routes, replace(request, url=request.url.removesuffix("All"))):
            if one.rank["method"]:
                yield one, ["matches an exact gRPC method as a prefix"]


def explain(listeners: list[Json], routes: list[Json], decision: Decision, request: Request, seen: Json) -> list[str]:
    """Returns the departures that lead to Traefik's answer, or none if it is unexplained."""
    for candidate, in_choice in _choices(listeners, routes, decision, request):
        predicted, in_answer = _answer(candidate, request)
        if predicted == seen:
            return in_choice + in_answer
    return []
