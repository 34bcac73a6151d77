"""Sends a request to a Gateway's address and describes the outcome as a flat dictionary of facts.

result                          the backend's name, else the HTTP or gRPC status, else one of the failures below
method, path, protocol, body    as the backend received them
sni, client                     the server name and the client certificate that the backend received
certificate                     the server certificate that the client received
"> NAME", "< NAME"              a request header at the backend; a response header at the client
"""

import functools
import json
import math
import socket
import ssl
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from http.client import HTTPResponse
from urllib.parse import urlsplit

import grpc
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, ResponseReceived, StreamEnded

from . import pki
from .api import Json
from .backends import header_facts
from .wait import LIMIT_S, differences, reached

UNREACHABLE = "unreachable"
CLOSED = "closed"
TLS_ALERT = "TLS alert"
SILENCE = "silence"
REJECTED = {CLOSED, TLS_ALERT}
NOT_SERVED = {UNREACHABLE, CLOSED, TLS_ALERT}
SERVER_ERROR = {500, 502, 503}

# Packets to an address that is not served yet get no answer, so probes give up early.
PROBE_S = 0.25
TLS_SCHEMES = {"https": ("http/1.1",), "h2": ("h2",), "grpcs": ("h2",), "tls": ()}


@dataclass(eq=False)
class Request:
    """The URL's scheme is http, https, h2c, h2, grpc, grpcs, tcp, tls or udp. A bare path is for http://www.shop.test."""

    url: str
    headers: dict[str, str] = field(default_factory=dict)
    method: str = "GET"
    body: str = field(default="", repr=False)
    sni: str | None = None
    identity: pki.Identity | None = None

    def __post_init__(self) -> None:
        parts = urlsplit(f"http://www.shop.test{self.url}" if self.url.startswith("/") else self.url)
        self.scheme, self.authority, self.host = parts.scheme, parts.netloc, parts.hostname or ""
        self.port = parts.port or (443 if self.scheme in TLS_SCHEMES else 80)
        self.path, self.query = parts.path or "/", parts.query
        self.target = f"{self.path}?{self.query}" if self.query else self.path


@functools.cache
def _tls_context(scheme: str, identity: pki.Identity | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(TLS_SCHEMES[scheme])
    if identity:
        identity.load_into(context)
    return context


def _echoed(data: bytes) -> Json:
    facts: Json = json.loads(data)
    facts["result"] = facts.pop("backend")
    return facts


def _http_facts(status: int, body: bytes) -> Json:
    return _echoed(body) if status == 200 and body.startswith(b"{") else {"result": status}


def exchange_http1(connection: socket.socket, request: Request) -> Json:
    headers = {"Host": request.authority, **request.headers}
    if request.body:
        headers["Content-Length"] = str(len(request.body))
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
    connection.sendall(f"{request.method} {request.target} HTTP/1.1\r\n{lines}\r\n{request.body}".encode())
    with HTTPResponse(connection, method=request.method) as response:
        response.begin()
        return _http_facts(response.status, response.read()) | header_facts("<", response.getheaders())


def _exchange_http2(connection: socket.socket, request: Request) -> Json:
    session = H2Connection(H2Configuration(header_encoding="utf-8"))
    session.initiate_connection()
    scheme = "https" if request.scheme == "h2" else "http"
    head = {":method": request.method, ":scheme": scheme, ":authority": request.authority, ":path": request.target}
    session.send_headers(1, list((head | request.headers).items()), end_stream=True)
    connection.sendall(session.data_to_send())
    headers, body = {}, b""
    while data := connection.recv(65536):
        for event in session.receive_data(data):
            if isinstance(event, ResponseReceived):
                headers = header_facts("<", event.headers)
            elif isinstance(event, DataReceived):
                body += event.data
            elif isinstance(event, StreamEnded):
                return _http_facts(int(headers["< :status"]), body) | headers
    return {"result": CLOSED}


def _exchange(connection: socket.socket, request: Request) -> Json:
    if request.scheme in ("http", "https"):
        return exchange_http1(connection, request)
    if request.scheme in ("h2c", "h2"):
        return _exchange_http2(connection, request)
    greeting = connection.makefile("rb").readline()
    return _echoed(greeting) if greeting else {"result": CLOSED}


def is_likely(count: int, total: int, share: float) -> bool:
    """Whether a random choice with this share gives the count, within five standard deviations."""
    return abs(count - total * share) <= 5 * math.sqrt(total * share * (1 - share))


@dataclass
class Client:
    address: str

    def connect(self, port: int, patience_s: float = LIMIT_S) -> socket.socket:
        connection = socket.create_connection((self.address, port), patience_s)
        connection.settimeout(LIMIT_S)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def channel(self, request: Request) -> grpc.Channel:
        target = f"ipv4:{self.address}:{request.port}"
        options = [("grpc.default_authority", request.authority), ("grpc.use_local_subchannel_pool", 1)]
        if request.scheme == "grpc":
            return grpc.insecure_channel(target, options)
        return grpc.secure_channel(target, grpc.ssl_channel_credentials(pki.CA.certificate.encode()), options)

    def send(self, request: Request | str, patience_s: float = LIMIT_S) -> Json:
        """Uses a new connection. `patience_s` limits the wait for it, or for a datagram."""
        request = Request(request) if isinstance(request, str) else request
        if request.scheme == "udp":
            return self._send_datagram(request, patience_s)
        try:
            connection = self.connect(request.port, patience_s)
        except OSError as error:
            return {"result": CLOSED if isinstance(error, ConnectionResetError) else UNREACHABLE}
        try:
            with connection:
                # gRPC makes its own connection, but would report a closed port as UNAVAILABLE.
                if request.scheme.startswith("grpc"):
                    return self._call(request)
                if request.scheme not in TLS_SCHEMES:
                    return _exchange(connection, request)
                context = _tls_context(request.scheme, request.identity)
                with context.wrap_socket(connection, server_hostname=request.sni or request.host) as secure:
                    return {"certificate": pki.peer_name(secure)} | _exchange(secure, request)
        except TimeoutError:
            return {"result": SILENCE}
        except OSError as error:
            is_alert = isinstance(error, ssl.SSLError) and not isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError)
            return {"result": TLS_ALERT if is_alert else CLOSED}

    def _send_datagram(self, request: Request, patience_s: float) -> Json:
        with socket.socket(type=socket.SOCK_DGRAM) as datagrams:
            datagrams.settimeout(patience_s)
            try:
                datagrams.connect((self.address, request.port))
                datagrams.send((request.body or "ping").encode())
                return _echoed(datagrams.recv(65536))
            except OSError:
                return {"result": SILENCE}

    def _call(self, request: Request) -> Json:
        metadata = tuple((name.lower(), value) for name, value in request.headers.items())
        with self.channel(request) as channel:
            method: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(request.path)
            try:
                reply, call = method.with_call(request.body.encode(), timeout=LIMIT_S, metadata=metadata)
            except grpc.RpcError as error:
                return {"result": error.code().name}
            return _echoed(reply) | header_facts("<", call.initial_metadata())

    def _faults(self, request: Request | str, expected: object, patience_s: float) -> list[str]:
        facts = expected if isinstance(expected, dict) else {"result": expected}
        seen = self.send(request, PROBE_S if expected in (SILENCE, NOT_SERVED) else patience_s)
        return [f"{request} -> {seen['result']}: {difference:.300}" for difference in differences(facts, seen)]

    def expect(self, table: Mapping[Request | str, object], limit_s: float = LIMIT_S) -> None:
        """Waits until all rows hold together, then requires that they hold again. A row gives the result, or some facts."""
        settled = reached(lambda: not any(self._faults(*row, PROBE_S) for row in table.items()), limit_s)
        faults = [fault for row in table.items() for fault in self._faults(*row, LIMIT_S if settled else PROBE_S)]
        assert not faults, "\n".join([f"{self.address} " + ("changed its answers" if settled else "answers wrongly"), *faults])

    def expect_shares(self, request: str, shares: Mapping[object, float], total: int = 200) -> None:
        self.expect({request: set(shares)})
        counts = Counter(self.send(request)["result"] for _ in range(total))
        assert all(is_likely(counts[result], total, shares.get(result, 0)) for result in {*counts, *shares}), counts
