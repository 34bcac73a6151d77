"""Generates valid but varied exchanges. A form then makes one of them unusual."""

import string
from dataclasses import dataclass, field
from enum import Enum, auto
from random import Random

# A proxy that loses track of a body takes this for a message, or escapes its target.
DECOYS = ['GET /decoy?"<> HTTP/1.1\r\nHost: a.test\r\n\r\n', "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", "0\r\n\r\n"]
PATH_PARTS = [*"abZ09-_~!$&'()*+,=:@/;", "%20", "%2F", "%2f", "%25", "%3F", "%C3%A9", "%ff", "a.b", "//"]
VISIBLE = string.ascii_letters + string.digits + string.punctuation


class Client(Enum):
    SENDS_ALL = auto()
    # Sends the body after "100 Continue".
    AWAITS_CONTINUE = auto()
    # Sends the whole body although the reply has begun.
    UPLOADS_LATE = auto()
    HALF_CLOSES_AT_ONCE = auto()
    HALF_CLOSES_WHEN_FORWARDED = auto()
    HALF_CLOSES_AFTER_REPLY = auto()


class Server(Enum):
    REPLIES = auto()
    REPLIES_AND_CLOSES = auto()
    REPLIES_BEFORE_BODY = auto()
    # Sends the body once the client has the head, and then closes.
    PAUSES_AFTER_HEAD = auto()
    STAYS_SILENT = auto()


@dataclass
class Message:
    start: list[str]
    headers: list[str]
    framing: list[str] = field(default_factory=list)
    body: str = ""
    newline: str = "\r\n"
    # The head is sent only up to this index.
    head_end: int | None = None

    def head(self) -> str:
        return self.newline.join([" ".join(self.start), *self.headers, *self.framing, "", ""])[: self.head_end]

    def text(self) -> str:
        return self.head() + self.body

    def set_sized(self, body: str) -> None:
        self.framing, self.body = [f"Content-Length: {len(body)}"], body

    def set_chunked(self, random: Random, body: str) -> None:
        self.framing, self.body = [any_case(random, "Transfer-Encoding: chunked")], ""
        while body:
            size = random.randint(1, len(body))
            digits = any_case(random, f"{size:0{random.randint(1, 8)}x}")
            extension = random.choice(["", "", ";a", ";a=b;c", ';a="b;c"'])
            self.body += f"{digits}{extension}\r\n{body[:size]}\r\n"
            body = body[size:]
        self.body += "0\r\n\r\n"


@dataclass
class Exchange:
    # The value of X-Exchange in both messages.
    name: str
    request: Message
    reply: Message
    splits: tuple[float, ...]
    client: Client = Client.SENDS_ALL
    server: Server = Server.REPLIES


@dataclass
class Case:
    """One connection. The exchange after the unusual one shows whether both sides still agree where messages begin."""

    random: Random
    tls: bool
    pipelined: bool
    before: list[Exchange]
    unusual: Exchange
    after: Exchange

    def exchanges(self) -> list[Exchange]:
        return [*self.before, self.unusual, self.after]


def any_case(random: Random, text: str) -> str:
    return random.choice([text, text.lower(), text.upper()])


def word(random: Random, parts: str | list[str], length_max: int) -> str:
    return "".join(random.choices(parts, k=random.randint(0, length_max)))


def content(random: Random) -> str:
    size = random.choice([1, 10, 100, 100, 1000, 9000, 70_000])
    return random.choice(["", *DECOYS]) + random.randbytes(random.randint(1, size)).decode("latin-1")


def headers(random: Random, names: list[str]) -> list[str]:
    return [
        f"{any_case(random, name)}:{word(random, ' ', 2)}v{word(random, VISIBLE + '  é', 30)}"
        for name in random.choices(names, k=random.randint(0, 5))
    ]


def exchange(random: Random, name: str) -> Exchange:
    method = random.choice(["GET", "GET", "POST", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "M-SEARCH"])
    target = "/" + word(random, PATH_PARTS, 12) + random.choice(["", "?" + word(random, [*PATH_PARTS, "?", "/../"], 12)])
    host = random.choice(["a.test", "A.Test", "a.test:8080", "a.test.", "192.0.2.1", "[2001:db8::1]", "[2001:db8::1]:81"])
    request = Message([method, target, "HTTP/1.1"], [f"Host: {host}", f"X-Exchange: {name}"])
    request.headers += headers(random, ["Accept", "Cookie", "X-A", "X-B", "Via", "X-Forwarded-For", "X-Real-IP"])
    status = random.choice(["200 OK", "200 OK", "201 Made", "302 Found", "404 Not Found", "500 Oops", "503 Busy"])
    reply = Message(["HTTP/1.1", status], [f"X-Exchange: {name}", "Server: backend", "Date: Thu, 01 Jan 2026 00:00:00 GMT"])
    reply.headers += headers(random, ["Set-Cookie", "Cache-Control", "Link", "Vary", "X-A", "X_B"])
    for message in random.choice([[reply], [request, reply]]):
        body = content(random) if random.random() < 0.9 else ""
        if random.random() < 0.5:
            message.set_sized(body)
        else:
            message.set_chunked(random, body)
    return Exchange(name, request, reply, tuple(sorted(random.random() for _ in range(random.choice([0, 0, 1, 6])))))


def ordinary(name: str) -> Case:
    """Equal names give equal cases."""
    random = Random(name)
    *before, unusual, after = (exchange(random, f"{name}/{index}") for index in range(random.choice([2, 2, 3])))
    return Case(random, random.random() < 0.25, random.random() < 0.3, before, unusual, after)
