"""Echo servers for each protocol. They describe what they received as JSON, with the keys that `traffic` lists."""

import contextlib
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from enum import IntEnum
from http.client import parse_headers
from typing import Any
from weakref import WeakKeyDictionary

import grpc
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import RequestReceived
from websockets.sync.server import ServerConnection, serve

from . import pki
from .api import Json

# The test host's address, from tests/harness/isolated.sh. EndpointSlices cannot hold loopback addresses.
ADDRESS = "198.51.100.2"


class Port(IntEnum):
    """The ports of every backend's Service."""

    HTTP = 80
    H2C = 81
    WEBSOCKET = 82
    GRPC = 83
    TCP = 84
    UDP = 85
    HTTPS = 443
    GRPCS = 444
    TLS = 445


def header_facts(direction: str, headers: Iterable[Any]) -> Json:
    facts: Json = {}
    for name, value in headers:
        key = f"{direction} {name.lower()}"
        facts[key] = f"{facts[key]},{value}" if key in facts else value
    return facts


def spawn(function: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


class Backend(grpc.GenericRpcHandler):
    """A request header `reply-NAME` becomes the response header NAME. Over HTTP/1.1, `delay-s` delays the response."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.received: list[Json] = []
        self._server_names: WeakKeyDictionary[object, str | None] = WeakKeyDictionary()
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.verify_mode = ssl.CERT_OPTIONAL
        self._tls.load_verify_locations(cadata=pki.CA.certificate + pki.OTHER_CA.certificate)
        self._tls.sni_callback = lambda connection, name, _: self._server_names.__setitem__(connection, name)
        pki.BACKEND.load_into(self._tls)
        self._grpc = grpc.server(ThreadPoolExecutor(4), handlers=[self])
        credentials = grpc.ssl_server_credentials([(pki.BACKEND.key.encode(), pki.BACKEND.certificate.encode())])
        datagrams = socket.socket(type=socket.SOCK_DGRAM)
        datagrams.bind((ADDRESS, 0))
        websockets = serve(self._websocket, ADDRESS, 0)
        self.ports = {
            Port.HTTP: self._listen(self._http),
            Port.HTTPS: self._listen(self._http, tls=True),
            Port.H2C: self._listen(self._h2c),
            Port.TCP: self._listen(self._stream),
            Port.TLS: self._listen(self._stream, tls=True),
            Port.GRPC: self._grpc.add_insecure_port(f"{ADDRESS}:0"),
            Port.GRPCS: self._grpc.add_secure_port(f"{ADDRESS}:0", credentials),
            Port.UDP: datagrams.getsockname()[1],
            Port.WEBSOCKET: websockets.socket.getsockname()[1],
        }
        self._grpc.start()
        spawn(self._udp, datagrams)
        spawn(websockets.serve_forever)

    def stop(self) -> None:
        self._grpc.stop(None).wait()

    def received_at(self, path: str) -> list[Json]:
        return [facts for facts in self.received if facts.get("path") == path]

    def _echo(self, facts: Json) -> bytes:
        self.received.append(facts)
        return json.dumps({"backend": self.name, **facts}).encode()

    def _listen(self, handler: Callable[[socket.socket, Json], None], tls: bool = False) -> int:
        listener = socket.create_server((ADDRESS, 0))

        def handle(connection: socket.socket) -> None:
            # Tests abort connections and handshakes on purpose.
            with contextlib.suppress(OSError), connection:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if not tls:
                    return handler(connection, {})
                with self._tls.wrap_socket(connection, server_side=True) as secure:
                    handler(secure, {"sni": self._server_names.get(secure), "client": pki.peer_name(secure)})

        def accept() -> None:
            while True:
                spawn(handle, listener.accept()[0])

        spawn(accept)
        return int(listener.getsockname()[1])

    def _http(self, connection: socket.socket, facts: Json) -> None:
        reader = connection.makefile("rb")
        while reader.peek(1)[:1].isalpha():
            method, path, protocol = reader.readline().decode().split()
            headers = parse_headers(reader)
            body = reader.read(int(headers.get("content-length", 0)))
            if headers["transfer-encoding"] == "chunked":
                while size := int(reader.readline() or b"0", 16):
                    body += reader.read(size + 2)[:size]
                reader.readline()
            request = {"method": method, "path": path, "protocol": protocol, "body": body.decode()}
            echo = self._echo(facts | request | header_facts(">", headers.items()))
            time.sleep(float(headers.get("delay-s", 0)))
            extra = "".join(f"{name}: {value}\r\n" for name, value in _reply_headers(headers.items()))
            head = f"HTTP/1.1 200 OK\r\ncontent-length: {len(echo)}\r\n{extra}\r\n"
            connection.sendall(head.encode() + (b"" if method == "HEAD" else echo))

    def _h2c(self, connection: socket.socket, facts: Json) -> None:
        session = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        session.initiate_connection()
        while data := connection.recv(65536):
            for event in session.receive_data(data):
                if isinstance(event, RequestReceived):
                    echo = self._echo(facts | {"protocol": "HTTP/2"} | header_facts(">", event.headers))
                    session.send_headers(event.stream_id, [(":status", "200")])
                    session.send_data(event.stream_id, echo, end_stream=True)
            connection.sendall(session.data_to_send())

    def _stream(self, connection: socket.socket, facts: Json) -> None:
        """Speaks first, echoes, and speaks once more after the client has closed its half."""
        connection.sendall(self._echo(facts) + b"\n")
        while data := connection.recv(65536):
            connection.sendall(data)
        connection.sendall(b"end")

    def _udp(self, datagrams: socket.socket) -> None:
        while True:
            data, peer = datagrams.recvfrom(65536)
            datagrams.sendto(self._echo({"body": data.decode(), "peer": peer}), peer)

    @staticmethod
    def _websocket(connection: ServerConnection) -> None:
        for message in connection:
            connection.send(message)

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[Any, Any]":
        """Answers each message of any gRPC method. The message `fail` ends the call with an error."""
        metadata = handler_call_details.invocation_metadata

        def answer(messages: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
            context.send_initial_metadata(_reply_headers(metadata))
            for message in messages:
                if message == b"fail":
                    context.abort(grpc.StatusCode.DATA_LOSS, "as requested")
                yield self._echo({"path": handler_call_details.method, "body": message.decode()} | header_facts(">", metadata))

        return grpc.stream_stream_rpc_method_handler(answer)


def _reply_headers(headers: Iterable[Any]) -> tuple[tuple[str, str], ...]:
    return tuple((name.partition("-")[2], value) for name, value in headers if name.lower().startswith("reply-"))
