"""Plays a case through one proxy and describes what both ends saw."""

import hashlib
import socket
import ssl
from dataclasses import dataclass

from .backend import Backend, Visit
from .cases import Case, Client, Server
from .wire import PATIENCE_S, Cut, Malformed, Received, Wire

STATUS_LINE = r"HTTP/1\.[01] [0-9]{3}( [^\r\n\0]*)?"
# The value of each aspect of an exchange, such as "outcome" or "request.cookie".
Observation = dict[str, str]


@dataclass
class Proxy:
    host: str
    http_port: int
    https_port: int
    tls: ssl.SSLContext

    def connect(self, tls: bool) -> socket.socket:
        stream = socket.create_connection((self.host, self.https_port if tls else self.http_port), PATIENCE_S)
        return self.tls.wrap_socket(stream, server_hostname=self.host) if tls else stream


def play(case: Case, proxy: Proxy, backend: Backend) -> list[Observation]:
    """Returns one observation for each exchange."""
    visits = [Visit(exchange) for exchange in case.exchanges()]
    backend.visits, backend.strays = {visit.exchange.name: visit for visit in visits}, []
    with proxy.connect(case.tls) as stream:
        wire = Wire(stream)
        if case.pipelined:
            wire.send("".join(exchange.request.text() for exchange in case.exchanges()), case.unusual.splits)
        observations = [converse(wire, visit, is_sent=case.pipelined) for visit in visits]
    for visit, seen in zip(visits, observations, strict=True):
        if visit.requests:
            seen["outcome"] = "forwarded, " + seen["outcome"]
            seen |= describe_request(visit)
    if backend.strays:
        observations[-2]["outcome"] = f"stray request: {backend.strays[0]}"
    return observations


def converse(wire: Wire, visit: Visit, *, is_sent: bool) -> Observation:
    seen: Observation = {}
    try:
        if not is_sent:
            send(wire, visit, seen)
        receive(wire, visit, seen)
    except Cut:
        seen["outcome"] = "cut head" if wire.rest() else "closed"
    except Malformed as error:
        seen["outcome"] = f"malformed {error}"
        wire.half_close()
        wire.rest()
    except TimeoutError:
        seen["outcome"] = "hangs"
    if visit.exchange.client == Client.HALF_CLOSES_AFTER_REPLY:
        wire.half_close()
    if visit.exchange.server == Server.STAYS_SILENT:
        seen["backend released"] = str(visit.abandoned.wait(PATIENCE_S))
    return seen


def send(wire: Wire, visit: Visit, seen: Observation) -> None:
    client, request, splits = visit.exchange.client, visit.exchange.request, visit.exchange.splits
    if client in (Client.AWAITS_CONTINUE, Client.UPLOADS_LATE):
        wire.send(request.head(), splits)
        # Either way, the proxy has to speak first.
        wire.fill()
        seen["upload taken"] = str(wire.send(request.body, splits))
        return
    wire.send(request.text(), splits)
    if client == Client.HALF_CLOSES_WHEN_FORWARDED:
        visit.forwarded.wait(PATIENCE_S)
    if client in (Client.HALF_CLOSES_AT_ONCE, Client.HALF_CLOSES_WHEN_FORWARDED):
        wire.half_close()


def receive(wire: Wire, visit: Visit, seen: Observation) -> None:
    outcome = []
    while True:
        reply = wire.head(STATUS_LINE)
        outcome.append(status := reply.line[9:12])
        if reply.line != "HTTP/1.1 100 Continue" or reply.headers:
            break
    visit.client_has_head.set()
    if status.startswith("1"):
        # Neither proxy relays interim replies as such, so what follows has no framing.
        wire.half_close()
        wire.rest()
    elif visit.exchange.request.start[0] != "HEAD" and status not in ("204", "304"):
        try:
            wire.body(reply, until_close=True)
        except Cut:
            outcome.append("cut")
    # Each proxy has its own error pages.
    if "x-exchange" in reply.headers:
        outcome[outcome.index(status)] = "relayed"
        seen |= describe("reply", reply) | {"status": status, "reason": reply.line[13:]}
        # Without the header, the version says whether the connection persists.
        seen.setdefault("reply.connection", "keep-alive" if reply.line.startswith("HTTP/1.1") else "close")
    seen["outcome"] = " ".join(outcome)


def describe_request(visit: Visit) -> Observation:
    request = visit.requests[-1]
    method, target, _ = request.line.split(" ")
    seen = describe("request", request) | {"method": method, "target": target}
    if any("chunked" in line.lower() for line in visit.exchange.request.framing):
        # nginx sends a length instead if the whole body happens to arrive with the head.
        seen.pop("request.content-length", None)
        seen.pop("request.transfer-encoding", None)
    if method in ("POST", "PATCH"):
        # Others may be repeated, depending on the idle connections at that moment.
        seen["deliveries"] = str(len(visit.requests))
    return seen


def describe(side: str, message: Received) -> Observation:
    body = message.body
    if len(body) > 40:
        body = f"{len(body)} bytes, SHA-256 {hashlib.sha256(body.encode('latin-1')).hexdigest()}"
    return (
        {f"{side} body": body}
        | {f"{side}.{name}": value for name, value in message.headers.items()}
        | {f"{side} trailer.{name}": value for name, value in message.trailers.items()}
    )
