"""The ways in which a request or reply can be unusual. A form is a list of edits; an edit picks one of its arguments."""

from collections.abc import Callable
from dataclasses import dataclass

from .cases import Case, Client, Message, Server, content, ordinary

Edit = Callable[[Case], None]
CHUNKED = "Transfer-Encoding: chunked"
IDENTITY = "Transfer-Encoding: identity"
HELLO = "5\r\nhello\r\n0\r\n\r\n"


@dataclass
class Side:
    """Makes edits of the request or of the reply."""

    message: Callable[[Case], Message]

    def set(self, attribute: str, *values: object) -> Edit:
        return lambda case: setattr(self.message(case), attribute, case.random.choice(values))

    def start(self, index: int, *texts: str) -> Edit:
        def edit(case: Case) -> None:
            self.message(case).start[index] = case.random.choice(texts)

        return edit

    def header(self, *lines: str) -> Edit:
        return lambda case: self.message(case).headers.append(case.random.choice(lines))

    def framed(self, body: str, *framings: str) -> Edit:
        def edit(case: Case) -> None:
            message = self.message(case)
            message.framing, message.body = case.random.choice(framings).splitlines(), body

        return edit

    def chunks(self, *bodies: str) -> Edit:
        return lambda case: self.framed(case.random.choice(bodies), CHUNKED)(case)

    def sized(self, case: Case) -> None:
        self.message(case).set_sized(content(case.random))

    def chunked(self, case: Case) -> None:
        self.message(case).set_chunked(case.random, content(case.random))

    def with_body(self, case: Case) -> None:
        case.random.choice([self.sized, self.chunked])(case)

    def large(self, case: Case) -> None:
        self.message(case).set_sized(case.random.randbytes(1000).decode("latin-1") * 5000)
        case.pipelined = False

    def cut_body(self, case: Case) -> None:
        message = self.message(case)
        message.body = message.body[: case.random.randrange(len(message.body))]

    def cut_head(self, case: Case) -> None:
        message = self.message(case)
        message.head_end, message.body = case.random.randrange(1, len(message.head())), ""


request, reply = Side(lambda case: case.unusual.request), Side(lambda case: case.unusual.reply)


def method(*texts: str) -> Edit:
    return request.start(0, *texts)


def target(*texts: str) -> Edit:
    return request.start(1, *texts)


def version(*texts: str) -> Edit:
    return request.start(2, *texts)


def status(*texts: str) -> Edit:
    return reply.start(1, *texts)


def host(*names: str) -> Edit:
    def edit(case: Case) -> None:
        case.unusual.request.headers[:1] = [f"Host: {case.random.choice(names)}"] if names else []

    return edit


def client(behaviour: Client) -> Edit:
    def edit(case: Case) -> None:
        case.unusual.client, case.pipelined = behaviour, False

    return edit


def server(behaviour: Server) -> Edit:
    def edit(case: Case) -> None:
        case.unusual.server = behaviour
        # The next request may meet the closing connection, so it must be one that can be repeated.
        after = case.after.request
        after.start[0], after.framing, after.body = "GET", [], ""

    return edit


def first(case: Case) -> None:
    case.before = []


def after_chunks(case: Case) -> None:
    case.before = [ordinary(case.unusual.name).unusual]
    case.before[0].request.set_chunked(case.random, "hello")


def unsplit(case: Case) -> None:
    case.unusual.splits = ()


def many(count: int) -> str:
    return "\r\n".join(f"X-{index}: a" for index in range(count))


closes, pauses = server(Server.REPLIES_AND_CLOSES), server(Server.PAUSES_AFTER_HEAD)
# Without pipelining. Otherwise timing would decide whether the next request is forwarded before the client gives up.
alone = client(Client.SENDS_ALL)
http10: list[Edit] = [version("HTTP/1.0"), request.sized]
early: list[Edit] = [
    server(Server.REPLIES_BEFORE_BODY),
    status("413 Too Large", "401 No"),
    reply.framed("no", "Content-Length: 2"),
]
BAD_LENGTHS = [f"Content-Length: {length}" for length in ("", "-5", "+5", "0x5", "5.0", "5 5", "five", "5, 6", "9" * 25)]
BAD_SIZES = [f"{size}\r\nhello\r\n0\r\n\r\n" for size in ("", "g", "-5", "+5", "0x5", " 5", ";a", "f" * 17, "5\rx")]
BAD_ENDS = ["5\r\nhelloX\r\n0\r\n\r\n", "5\r\nhello0\r\n\r\n", "5\r\nhello\rX0\r\n\r\n", "5\r\nhello\r\n0\r\n\rX"]
BARE_LF_CHUNKS = ["5\nhello\r\n0\r\n\r\n", "5;a\nhello\r\n0\r\n\r\n"]
CODINGS = ["Transfer-Encoding: gzip, chunked", "Transfer-Encoding: identity,chunked", "Transfer-Encoding: chunked, chunked"]
UNCHUNKED = [f"Transfer-Encoding: {coding}" for coding in ("gzip", "chunked, gzip", "xchunked", '"chunked"')]
TWO_CODINGS = [f"{CHUNKED}\n{CHUNKED}", f"Transfer-Encoding: gzip\n{CHUNKED}"]
BOTH_FRAMINGS = [f"Content-Length: 3\n{CHUNKED}", f"{CHUNKED}\nContent-Length: 15"]
TRAILER = "5\r\nhello\r\n0\r\nX-Sum: 1\r\n\r\n"

FORMS: dict[str, list[Edit]] = {
    "ordinary": [],
    # Request lines
    "method-unknown": [method("PURGE", "QUERY", "A_B", "PRI", "X" * 100)],
    "method-other-token": [method("get", "Post", "GET2", "A.B")],
    "method-invalid": [method("G(T", "G\0T", "GÉT", "", " GET", "\x16\x03\x01")],
    "method-trace": [method("TRACE"), request.framed("", "")],
    "method-connect": [method("CONNECT"), target("a.test:443")],
    "line-after-empty-lines": [method("\r\nGET", "\nPOST", "\r\n\r\nPUT")],
    "line-extra-spaces": [target(" /a", "/a ", "  /a?b  ")],
    "line-trailing-space": [version("HTTP/1.1 ")],
    "line-tab": [target("\t/a", "/a\t")],
    "line-bare-lf": [request.set("newline", "\n")],
    "version-invalid": [version("http/1.1", "HTTP/1", "HTTP/1.x", "HTTP/1.1x", "HTTP/01.1", "HTTP/0.9", "FTP/1.1")],
    "version-higher-minor": [version("HTTP/1.2", "HTTP/1.9")],
    "version-higher-major": [version("HTTP/2.0", "HTTP/3.0")],
    # Targets
    "target-punctuation": [target(*(f"/a{mark}b" for mark in '"[\\]^{|}'), *(f"/?a{mark}b" for mark in "[\\]^`{|}%"))],
    "target-escaped": [first, target('/<`>?"<>')],
    "target-escaped-after-chunks": [after_chunks, target('/<`>?"<>')],
    "target-utf8": [target("/\xc3\xa9", "/?a=\xe2\x82\xac")],
    "target-latin1": [first, target("/\xe9?\xff")],
    "target-control": [target(*(f"/{part}{mark}b" for part in "a?" for mark in "\0\x01\x1f\x7f\r "))],
    "target-invalid-escape": [target("/%", "/a%2", "/%zz", "/%2g", "/%u00e9", "/100%?a")],
    "target-escaped-nul": [target("/a%00b")],
    "target-escaped-control": [target("/a%0d%0aX:%20b", "/%01", "/?%00")],
    "target-dots-in-names": [target("/...", "/.a/..b/c..", "/%252e%252e/a")],
    "target-dot-segment": [target("/a/../b", "/./a", "/a/.", "/a/%2e%2E/b", "/a%2f..%2fb", "/a/..;/b", "/a\\..\\b")],
    "target-above-root": [target("/..", "/a/../../b", "/%2e%2e/a")],
    "target-fragment": [target("/a?b#c")],
    "target-relative": [target("a", "a/b", "?a", "a.test:80", "%2fa")],
    "target-asterisk": [method("OPTIONS", "GET"), target("*")],
    "target-absolute": [host("a.test"), target("http://a.test/a?b", "HTTPS://a.test//a", "http://a.test", "ftp://a.test/")],
    "target-absolute-only-query": [host("a.test"), target("http://a.test?a")],
    "target-absolute-other-host": [host("a.test"), target("http://b.test/a")],
    "target-absolute-without-host": [host(), target("http://a.test/")],
    "target-absolute-two-hosts": [target("http://a.test/"), request.header("Host: b.test")],
    "target-absolute-invalid": [target("http://user@a.test/", "http:///a", "http://a.test:x/", "http:/a", "http://a..test/")],
    "target-long": [first, target("/" + "a" * 8000, "/?" + "a" * 50_000)],
    "target-too-long": [first, target("/" + "a" * 200_000)],
    # Request headers
    "host-missing": [host()],
    "host-empty": [host("", ".", ":80")],
    "host-twice": [request.header("Host: a.test", "host: b.test")],
    "host-invalid": [host("a b", "a/b", "a..test", "a.test..", "a\x01b")],
    "host-unusual": [host("a_b.test", "-a", "a" * 300, ".a.test", "a.test:0", "a.test.:80")],
    "host-empty-port": [host("a.test:", "[::1]:")],
    "host-invalid-port": [host("a.test:x", "a.test:99999", "a.test:80:80", "a.test:+80")],
    "host-punctuation": [host("user@a.test", "a,b", "a%41", "é.test", "a\\b", "a#b")],
    "header-empty": [request.header("X-C:", "X-C:   ")],
    "header-tabs": [request.header("X-C:\ta", "X-C: a\tb\t")],
    "header-token-name": [request.header("X_C.d: a")],
    "header-invalid-name": [request.header("X(C): a", "X-É: a", "X/C: a", "X-C")],
    "header-space-in-name": [request.header("X-C : a", "X C: a", "X-C\t: a", ": a", "X\x01: a", "Content-Length : 0")],
    "header-folded": [request.header("X-C: a\r\n b", "X-C: a\r\n\tb")],
    "header-nul-or-cr": [request.header("X-C: a\0b", "X-C: a\rb")],
    "header-control": [request.header("X-C: a\x01b", "X-C: \x7f")],
    "header-long": [first, request.header("Cookie: " + "a" * 9000, "X-C: " + "a" * 50_000)],
    "header-too-long": [request.header("X-C: " + "a" * 200_000)],
    "header-many": [request.header(many(80), many(150), many(240))],
    "header-too-many": [request.header(many(300))],
    "header-authorization-twice": [request.header("Authorization: a\r\nAuthorization: b")],
    "header-conditions": [request.header("Range: bytes=0-0", "If-None-Match: *", 'If-Match: "a"', "Max-Forwards: 0")],
    "header-hop-by-hop": [request.header("Keep-Alive: timeout=5", "TE: gzip", "Upgrade: h2c", "Connection: Keep-Alive")],
    "header-named-in-connection": [request.header("Connection: X-C\r\nX-C: a")],
    "header-proxy-connection": [request.header("Proxy-Connection: a")],
    "header-forwarding": [request.header("Forwarded: a", "X-Forwarded-Prefix: a", "Proxy: a")],
    "connection-close": [request.header("Connection: close", "Connection: a, CLOSE", "Connection: keep-alive, close")],
    "connection-names-essentials": [request.sized, request.header("Connection: Content-Length", "Connection: Host, X-Real-IP")],
    # Request bodies
    "length-padded": [request.framed("hello", "Content-Length: 005", "Content-Length:5  ")],
    "length-invalid": [request.framed("hello", *BAD_LENGTHS, "Content-Length: 5, 5", "Content-Length: 5\nContent-Length: 6")],
    "length-twice": [request.framed("hello", "Content-Length: 5\nContent-Length: 5")],
    "length-and-chunks": [request.framed(HELLO, *BOTH_FRAMINGS)],
    "coding-before-chunked": [request.framed(HELLO, *CODINGS)],
    "coding-not-chunked": [request.framed(HELLO, *UNCHUNKED, IDENTITY)],
    "coding-twice": [request.framed(HELLO, *TWO_CODINGS)],
    "chunk-unusual": [request.chunks("5 \r\nhello\r\n000\r\n\r\n", "5\t;a\r\nhello\r\n0;b\r\n\r\n", "1\r\na\r\n" * 500 + HELLO)],
    "chunk-invalid-size": [request.chunks(*BAD_SIZES)],
    "chunk-invalid-end": [request.chunks(*BAD_ENDS)],
    "chunk-bare-lf": [request.chunks(*BARE_LF_CHUNKS)],
    "trailer-unannounced": [request.chunks(TRAILER)],
    "trailer-announced": [request.header("Trailer: X-Sum"), request.chunks(TRAILER)],
    "trailer-forbidden": [
        request.header("Trailer: Host, Content-Length, X-Real-IP"),
        request.chunks("0\r\nHost: b.test\r\nContent-Length: 5\r\nX-Real-IP: 192.0.2.1\r\n\r\n"),
    ],
    "upload-large": [request.large],
    "expect-awaited": [
        request.with_body,
        request.header("Expect: 100-continue", "expect: 100-Continue"),
        client(Client.AWAITS_CONTINUE),
    ],
    "expect-not-awaited": [request.with_body, request.header("Expect: 100-continue")],
    "expect-without-body": [request.framed("", "", "Content-Length: 0"), request.header("Expect: 100-continue")],
    "expect-unknown": [request.header("Expect: 200-ok")],
    # HTTP/1.0
    "http10": http10,
    "http10-without-host": [*http10, host()],
    "http10-keep-alive": [*http10, request.header("Connection: keep-alive"), reply.sized],
    "http10-keep-alive-unknown-length": [*http10, request.header("Connection: keep-alive"), reply.chunked],
    "http10-chunks": [*http10, request.chunked],
    "http10-expect": [*http10, request.header("Expect: 100-continue")],
    # Half-closed connections and early replies
    "half-close-in-head": [request.cut_head, client(Client.HALF_CLOSES_AT_ONCE)],
    "half-close-in-body": [request.with_body, request.cut_body, client(Client.HALF_CLOSES_AT_ONCE)],
    "half-close-before-reply": [client(Client.HALF_CLOSES_WHEN_FORWARDED), server(Server.STAYS_SILENT)],
    "half-close-after-reply": [client(Client.HALF_CLOSES_AFTER_REPLY)],
    "early-reply": [*early, reply.header("Connection: close"), request.large, client(Client.UPLOADS_LATE)],
    "early-refusal": [target("/.."), request.large, client(Client.UPLOADS_LATE)],
    # Status lines, and replies without a body
    "status-unknown": [status("299 A", "418 Teapot", "599 B", "600 C", "999 D")],
    "status-unusual-reason": [status("200", "200 ", "299", "200 a\tb  c", "404 OK", "200 " + "a" * 2000)],
    "status-latin1-reason": [status("200 Très bien")],
    "status-extra-spaces": [status(" 200 OK")],
    "status-invalid": [status("20 OK", "abc", "-200 OK", "2000 OK", "200OK"), closes, alone],
    "status-not-http": [reply.start(0, "ICY", "http/1.1", "SSH-2.0", "\0\0"), closes, alone],
    "status-other-version": [reply.start(0, "HTTP/2.0", "HTTP/1.2")],
    "status-interim": [
        reply.start(0, *(f"HTTP/1.1 {code} A\r\nLink: </a>\r\n\r\nHTTP/1.1" for code in (100, 102, 103))),
        closes,
        alone,
    ],
    "status-101-unasked": [status("101 Switching Protocols"), reply.framed("", "Upgrade: websocket"), closes, alone],
    "status-204": [status("204 No Content"), reply.framed("", "", CHUNKED)],
    "status-304": [status("304 Not Modified"), reply.framed("", "", CHUNKED)],
    "status-bodiless-with-length": [status("204 No Content", "304 Not Modified"), reply.framed("", "Content-Length: 5")],
    "status-bodiless-with-body": [status("204 No Content", "304 Not Modified"), reply.framed("hello", ""), unsplit, closes],
    "head": [method("HEAD"), reply.framed("", "", "Content-Length: 0", "Content-Length: 5000000000", CHUNKED)],
    "head-with-body": [method("HEAD"), reply.framed("hello", "Content-Length: 5"), unsplit, closes],
    "head-invalid-length": [method("HEAD"), reply.framed("", *BAD_LENGTHS, "Content-Length: 5\nContent-Length: 5")],
    # Reply headers
    "reply-bare-lf": [reply.set("newline", "\n")],
    "reply-header-unusual": [reply.header("X-C:", "X-C:\ta\tb", "X.C!: a", "Location: /a b", "Content-Type: a;charset=b")],
    "reply-header-invalid": [reply.header("X-C : a", "X C: a", ": a", "X-C: a\0b", "X-C: a\rb", "X-C: a\r\n b")],
    "reply-header-without-colon": [reply.header("X-C")],
    "reply-header-control": [reply.header("X-C: a\x01b")],
    "reply-header-long": [reply.header("Set-Cookie: " + "a" * 50_000)],
    "reply-header-too-long": [reply.header("X-C: " + "a" * 200_000)],
    "reply-header-many": [reply.header(many(80), many(150), many(240))],
    "reply-header-too-many": [reply.header(many(300))],
    "reply-keep-alive": [reply.header("Connection: keep-alive\r\nKeep-Alive: timeout=5")],
    "reply-named-in-connection": [reply.header("Connection: X-C\r\nX-C: a")],
    "reply-connection-close": [reply.header("Connection: close"), closes],
    # Reply bodies
    "reply-large": [reply.large],
    "reply-paused": [pauses],
    "reply-until-close": [reply.start(0, "HTTP/1.0", "HTTP/1.1"), reply.set("framing", []), closes],
    "reply-http10": [reply.start(0, "HTTP/1.0"), reply.sized, closes],
    "reply-http10-chunks": [reply.start(0, "HTTP/1.0"), reply.chunked, closes],
    "reply-length-invalid": [reply.framed("hello", *BAD_LENGTHS, "Content-Length: 5\nContent-Length: 6"), closes, alone],
    "reply-length-twice": [reply.framed("hello", "Content-Length: 5\nContent-Length: 5"), closes, alone],
    "reply-length-list": [reply.framed("hello", "Content-Length: 5, 5"), closes],
    "reply-length-and-chunks": [reply.framed(HELLO, *BOTH_FRAMINGS)],
    "reply-coding": [reply.framed(HELLO, *CODINGS, *UNCHUNKED, *TWO_CODINGS), closes],
    "reply-coding-identity": [reply.framed("hello", IDENTITY), closes],
    "reply-excess": [reply.framed(HELLO + "HTTP/1.1 410 Gone\r\n\r\n", "Content-Length: 15", CHUNKED), unsplit, closes],
    "reply-chunk-invalid": [reply.chunks(*BAD_SIZES), pauses],
    "reply-chunk-bare-lf": [reply.chunks(*BARE_LF_CHUNKS), pauses],
    "reply-trailer": [reply.header("Trailer: X-Sum", "X-C: a"), reply.chunks(TRAILER)],
    "reply-trailer-wanted": [request.header("TE: trailers"), reply.header("Trailer: X-Sum"), reply.chunks(TRAILER)],
    "reply-missing": [reply.set("head_end", 0), reply.set("body", ""), closes],
    "reply-cut-head": [reply.cut_head, closes],
    "reply-cut-body": [reply.with_body, reply.cut_body, closes, alone],
}


def generate(seed: int, form: str, round_number: int) -> Case:
    case = ordinary(f"{seed}/{form}/{round_number}")
    for edit in FORMS[form]:
        edit(case)
    return case
