"""Reads HTTP/1 messages strictly, so that a proxy which passes on something malformed is noticed. Text is Latin-1."""

import contextlib
import re
import socket
import ssl
from dataclasses import dataclass, field

# Only a proxy that hangs makes anything wait this long.
PATIENCE_S = 20
FIELD = re.compile(r"([-!#$%&'*+.^_`|~0-9A-Za-z]+):([^\r\n\0]*)")


class Cut(Exception):
    """The connection ended."""


class Malformed(Exception):
    """The peer broke the syntax of RFC 9112."""


@dataclass
class Received:
    line: str = ""
    # By lower-case name, with one line for each value.
    headers: dict[str, str] = field(default_factory=dict)
    body: str = ""
    trailers: dict[str, str] = field(default_factory=dict)


class Wire:
    def __init__(self, stream: socket.socket) -> None:
        stream.settimeout(PATIENCE_S)
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = stream
        self.unread = ""

    def send(self, text: str, splits: tuple[float, ...] = ()) -> bool:
        """Starts a new segment at each fraction in `splits`. Returns whether the peer took everything."""
        ends = [int(len(text) * split) for split in splits]
        try:
            for start, end in zip([0, *ends], [*ends, len(text)], strict=True):
                self.stream.sendall(text[start:end].encode("latin-1"))
        except (ConnectionError, ssl.SSLError):
            return False
        return True

    def half_close(self) -> None:
        with contextlib.suppress(OSError):
            # SSLSocket's own method would stop decrypting.
            socket.socket.shutdown(self.stream, socket.SHUT_WR)

    def fill(self) -> bool:
        try:
            data = self.stream.recv(1 << 20)
        except (ConnectionError, ssl.SSLError):
            return False
        self.unread += data.decode("latin-1")
        return bool(data)

    def rest(self) -> str:
        while self.fill():
            pass
        text, self.unread = self.unread, ""
        return text

    def line(self) -> str:
        while "\r\n" not in self.unread:
            if not self.fill():
                raise Cut
        line, self.unread = self.unread.split("\r\n", 1)
        return line

    def fields(self) -> dict[str, str]:
        values: dict[str, list[str]] = {}
        while line := self.line():
            if not (match := FIELD.fullmatch(line)):
                raise Malformed("field")
            values.setdefault(match[1].lower(), []).append(match[2].strip(" \t"))
        return {name: "\n".join(lines) for name, lines in values.items()}

    def head(self, start_line: str) -> Received:
        if not re.fullmatch(start_line, line := self.line()):
            raise Malformed("start line")
        return Received(line, self.fields())

    def body(self, message: Received, *, until_close: bool) -> None:
        """Leaves in `message` what has arrived, also if the connection ends."""
        coding, length = message.headers.get("transfer-encoding"), message.headers.get("content-length")
        if coding is not None:
            if coding != "chunked" or length is not None:
                raise Malformed("framing")
            while size := number(self.line(), "[0-9a-fA-F]+", 16):
                self.append(message, size)
                if self.line():
                    raise Malformed("chunk")
            message.trailers = self.fields()
        elif length is not None:
            self.append(message, number(length, "[0-9]+", 10))
        elif until_close:
            message.body = self.rest()

    def append(self, message: Received, size: int) -> None:
        while len(self.unread) < size and self.fill():
            pass
        data, self.unread = self.unread[:size], self.unread[size:]
        message.body += data
        if len(data) < size:
            raise Cut


def number(text: str, syntax: str, base: int) -> int:
    if not re.fullmatch(syntax, text):
        raise Malformed("length")
    return int(text, base)
