"""Opens a WebSocket to the API server of the current kubeconfig, follows a script, and prints every frame that arrives.

    frames.py PATH SUBPROTOCOLS STEP...

Steps: `read` prints a frame, `ping` sends one, `send:TEXT` sends a binary message with Python's escapes, `quiet:SECONDS`
expects no frame for that long, `close` sends a Close, and `end` prints and answers frames until the connection ends.
"""

import base64
import codecs
import hashlib
import json
import select
import socket
import ssl
import subprocess
import sys
import tempfile
from urllib.parse import urlsplit

BINARY, CLOSE, PING = 2, 8, 9
NAMES = {0: "continuation", 1: "text", BINARY: "binary", CLOSE: "close", PING: "ping", 10: "pong"}
TIMEOUT_S = 60
# Upstream and the runtime end the connection after their Close. An answer that arrives first can make them send another.
ANSWER_DELAY_S = 1
KEY = base64.b64encode(bytes(16))
ACCEPT = base64.b64encode(hashlib.sha1(KEY + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest()).decode()
NORMAL = (1000).to_bytes(2)


def connect() -> ssl.SSLSocket:
    config = json.loads(subprocess.check_output(["kubectl", "config", "view", "--minify", "--flatten", "-o", "json"]))
    cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
    context = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
    with tempfile.NamedTemporaryFile(buffering=0) as pair:
        pair.write(base64.b64decode(user["client-certificate-data"]) + base64.b64decode(user["client-key-data"]))
        context.load_cert_chain(pair.name)
    url = urlsplit(cluster["server"])
    return context.wrap_socket(socket.create_connection((url.hostname, url.port), TIMEOUT_S), server_hostname=url.hostname)


class Session:
    def __init__(self) -> None:
        self.socket = connect()
        self.has_closed = False

    def take(self, count: int) -> bytes:
        data = b""
        while len(data) < count:
            piece = self.socket.recv(count - len(data))
            if not piece:
                raise EOFError
            data += piece
        return data

    def open(self, path: str, protocols: str) -> None:
        lines = [f"GET {path} HTTP/1.1", "Host: kubernetes", "Origin: https://kubernetes", "Connection: Upgrade"]
        lines += ["Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Key: {KEY.decode()}"]
        lines += [f"Sec-WebSocket-Protocol: {protocols}"] if protocols else []
        self.socket.sendall("\r\n".join([*lines, "", ""]).encode())
        head = b""
        while not head.endswith(b"\r\n\r\n"):
            head += self.take(1)
        status, *fields = head.decode().strip().split("\r\n")
        headers = {name.lower(): value.strip() for name, value in (field.split(":", 1) for field in fields)}
        print(status.split()[1], headers.get("sec-websocket-protocol") or "-")
        assert headers.get("sec-websocket-accept") == ACCEPT, head

    def send(self, opcode: int, payload: bytes) -> None:
        assert len(payload) < 126
        # A mask of zeros leaves the payload as it is.
        self.socket.sendall(bytes([0x80 | opcode, 0x80 | len(payload), 0, 0, 0, 0]) + payload)
        self.has_closed |= opcode == CLOSE

    def read(self) -> int:
        first, length = self.take(2)
        if length >= 126:
            length = int.from_bytes(self.take(2 if length == 126 else 8))
        opcode, payload = first & 0x0F, self.take(length)
        text = f"{int.from_bytes(payload[:2])} {payload[2:].decode()}".strip() if opcode == CLOSE else repr(payload)[1:]
        print(NAMES[opcode] + ("" if first & 0x80 else " fragment"), text)
        return opcode

    def quiet(self, seconds: float) -> None:
        self.socket.settimeout(seconds)
        try:
            self.read()
        except TimeoutError:
            print("quiet")
        self.socket.settimeout(TIMEOUT_S)

    def is_silent(self, seconds: float) -> bool:
        return not self.socket.pending() and not select.select([self.socket], [], [], seconds)[0]

    def end(self) -> None:
        try:
            while True:
                if self.read() == CLOSE and not self.has_closed and self.is_silent(ANSWER_DELAY_S):
                    self.send(CLOSE, NORMAL)
        # A late answer may reset the connection.
        except (EOFError, ConnectionError, ssl.SSLEOFError):
            print("end")


def main(path: str, protocols: str, *steps: str) -> None:
    session = Session()
    session.open(path, protocols)
    for step in steps:
        match step.split(":", 1):
            case ["read"]:
                session.read()
            case ["ping"]:
                session.send(PING, b"alive")
            case ["send", text]:
                session.send(BINARY, codecs.decode(text, "unicode_escape").encode("latin-1"))
            case ["quiet", seconds]:
                session.quiet(float(seconds))
            case ["close"]:
                session.send(CLOSE, NORMAL)
            case ["end"]:
                session.end()
            case _:
                sys.exit(f"unknown step {step}")


if __name__ == "__main__":
    main(*sys.argv[1:])
