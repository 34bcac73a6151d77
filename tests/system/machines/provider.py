"""The resolver and the slow registry of the profile lived-in, which run in the machines' network.

    provider.py DIR

DIR holds registry.crt and registry.key. A machine is named by the file DIR/names/NAME, which holds its number.
The registry appends each request to DIR/requests. Once the program listens, it goes into the background and
appends its process id to DIR/../daemons.
"""

import os
import socket
import socketserver
import ssl
import struct
import sys
import threading
from pathlib import Path

ADDRESS = "203.0.113.254"
ZONE = ".example.test"
TYPE_A, TYPE_AAAA = 1, 28
NOERROR, NXDOMAIN = 0, 3
HEADER_BYTES = 12
REGISTRY_DELAY_S = 600
directory = Path(sys.argv[1]).resolve()


def resolve(query: bytes) -> bytes:
    """Gives each known name a public IPv4 address, and an IPv6 address that the network does not reach."""
    labels, end = [], HEADER_BYTES
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode("latin-1").lower())
        end += 1 + length
    (kind,) = struct.unpack_from("!H", query, end + 1)
    numbers = {file.name + ZONE: int(file.read_text()) for file in (directory / "names").iterdir()}
    number = numbers.get(".".join(labels))
    data = b""
    if number and kind == TYPE_A:
        data = socket.inet_aton(f"203.0.113.{number}")
    elif number and kind == TYPE_AAAA:
        data = socket.inet_pton(socket.AF_INET6, f"2001:db8:ffff::{number}")
    header = query[:2] + struct.pack("!5H", 0x8180 | (NOERROR if number else NXDOMAIN), 1, bool(data), 0, 0)
    record = struct.pack("!3HIH", 0xC000 | HEADER_BYTES, kind, 1, 5, len(data)) + data if data else b""
    return header + query[HEADER_BYTES : end + 5] + record


class UdpResolver(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(resolve(self.rfile.read()))


class TcpResolver(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        while length := self.rfile.read(2):
            reply = resolve(self.rfile.read(int.from_bytes(length, "big")))
            self.wfile.write(len(reply).to_bytes(2, "big") + reply)


class Registry(socketserver.BaseRequestHandler):
    """Holds each request until the client gives up, so that a test can act in the middle of a pull."""

    def handle(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(directory / "registry.crt", directory / "registry.key")
        self.request.settimeout(REGISTRY_DELAY_S)
        with context.wrap_socket(self.request, server_side=True) as connection, connection.makefile("rb") as stream:
            with (directory / "requests").open("ab") as requests:
                requests.write(stream.readline())
            stream.read()


servers = [
    socketserver.UDPServer((ADDRESS, 53), UdpResolver),
    socketserver.ThreadingTCPServer((ADDRESS, 53), TcpResolver),
    socketserver.ThreadingTCPServer((ADDRESS, 443), Registry),
]
if child := os.fork():
    with (directory.parent / "daemons").open("a") as daemons:
        print(child, file=daemons)
    sys.exit()
os.setsid()
for server in servers[1:]:
    threading.Thread(target=server.serve_forever).start()
servers[0].serve_forever()
