"""The intended differences. Each entry names its forms, its aspects and what each proxy does, as regular expressions."""

import re
from dataclasses import dataclass

from .compare import ABSENT, Difference


@dataclass(frozen=True)
class Accepted:
    form: str
    aspect: str
    nginx: str
    keelson: str
    reason: str

    def covers(self, form: str, found: Difference) -> bool:
        pairs = (self.form, form), (self.aspect, found.aspect), (self.nginx, found.nginx), (self.keelson, found.keelson)
        return all(re.fullmatch(pattern, text) for pattern, text in pairs)


def outcome(form: str, nginx: str, keelson: str, reason: str) -> Accepted:
    return Accepted(form, "outcome", nginx, keelson, reason)


SERVED, BAD_GATEWAY, NONE = "forwarded, relayed", "forwarded, 502", re.escape(ABSENT)

ACCEPTED = [
    # Requests that only nginx serves
    outcome("line-extra-spaces|line-trailing-space", SERVED, "400", "RFC 9112 3: lenient parsing of spaces is optional"),
    outcome("version-higher-minor", SERVED, "400", "hyper refuses versions that do not exist; RFC 9110 2.5 advises otherwise"),
    outcome("target-latin1|target-escaped-after-chunks", SERVED, "400", "RFC 9112 3: an invalid target should get 400"),
    outcome("target-dot-segment", SERVED, "400", "docs/ingress.md: backends disagree about what such a path names"),
    outcome("host-invalid-port|host-punctuation", SERVED, "400", "RFC 9112 3.2: 400 for a Host that names no host and port"),
    outcome("header-invalid-name|header-control", SERVED, "400", "RFC 9112 2.2: a head outside the grammar should get 400"),
    outcome("header-too-many", SERVED, "431", "RFC 9110 5.4 allows a limit, which is 256 headers"),
    outcome("chunk-bare-lf", SERVED, "400", "RFC 9112 7.1: the line of a chunk ends with CRLF"),
    # Requests that only keelson-ingress serves
    outcome("method-other-token", "400", SERVED, "RFC 9110 9.1: a method is any token"),
    outcome("method-trace", "405", SERVED, "RFC 9110 9.3.8 defines the method, and an HTTPRoute can match it"),
    outcome("length-twice", "400", SERVED, "RFC 9110 8.6: equal lengths may be merged"),
    outcome("length-and-chunks", "400", SERVED, "RFC 9112 6.1: the chunks may decide, if the connection is then closed"),
    # Refusals with another status
    outcome("version-higher-major", "505", "400", "RFC 9110 6.2: 505 is optional"),
    outcome("target-too-long", "414", "431", "docs/ingress.md: one limit covers the whole head; RFC 9112 3 asks for 414"),
    outcome("header-too-long", "400", "431", "RFC 6585 5 defines 431 for this"),
    outcome("coding-not-chunked", "501", "400", "RFC 9112 6.3 demands 400 unless the last coding is chunked"),
    outcome("half-close-in-body", "closed", "400", "RFC 9112 8: an incomplete request may get an error"),
    # What the backend receives
    Accepted("target-escaped", "target", r'/<`>\?"<>', r"/%3C%60%3E\?%22%3C%3E", "docs/ingress.md: these are percent-encoded"),
    Accepted("target-fragment", "target", r"/a\?b#c", r"/a\?b", "RFC 9110 7.1: a target has no fragment"),
    Accepted("target-absolute-other-host", "request.(x-forwarded-)?host", "a.test", "b.test", "RFC 9112 3.2.2: the target wins"),
    Accepted("http10-without-host", "request.host", NONE, "", "RFC 9112 3.2: HTTP/1.1 needs Host, if only an empty one"),
    Accepted("header-token-name", "request.x_c.d", NONE, "a", "RFC 9110 5.1: a proxy forwards unknown headers"),
    Accepted("header-named-in-connection", "request.x-c", "a", NONE, "RFC 9110 7.6.1 demands its removal"),
    Accepted("header-proxy-connection", "request.proxy-connection", "a", NONE, "RFC 9110 7.6.1 advises its removal"),
    Accepted("header-forwarding", "request.(forwarded|x-forwarded-prefix|proxy)", "a", NONE, "docs/ingress.md: dropped"),
    Accepted("trailer-announced", "request trailer.x-sum", NONE, "1", "RFC 9112 7.1.2: trailers may be kept"),
    Accepted("reply-trailer-wanted", "request.te", NONE, "trailers", "RFC 9110 10.1.4: client and proxy both take trailers"),
    # Replies that only nginx relays
    outcome("status-invalid|status-not-http", "forwarded, malformed start line", BAD_GATEWAY, "RFC 9110 15.6.3: not HTTP/1"),
    outcome("status-extra-spaces|status-other-version", SERVED, BAD_GATEWAY, "RFC 9112 4: not a status line of HTTP/1.0 or 1.1"),
    outcome("status-101-unasked", SERVED, BAD_GATEWAY, "RFC 9110 7.8: a server switches only to a requested protocol"),
    outcome("reply-header-control|reply-header-without-colon", SERVED, BAD_GATEWAY, "RFC 9110 15.6.3: the head is invalid"),
    outcome("reply-header-too-many", SERVED, BAD_GATEWAY, "RFC 9110 5.4 allows a limit, which is 256 headers"),
    outcome("reply-http10-chunks", SERVED, BAD_GATEWAY, "RFC 9112 6.1: such framing must count as faulty"),
    outcome("reply-length-invalid", f"{SERVED}( cut)?", BAD_GATEWAY, "RFC 9112 6.3 demands 502"),
    outcome("reply-coding", SERVED, BAD_GATEWAY, "RFC 9112 6.1: a coding cannot be dropped without decoding it"),
    outcome("reply-chunk-bare-lf", SERVED, f"{SERVED} cut", "RFC 9112 7.1: the line of a chunk ends with CRLF"),
    # What the client receives
    outcome("expect-without-body", "forwarded, 100 relayed", SERVED, "RFC 9110 10.1.1: 100 is optional without a body"),
    outcome("status-interim", "forwarded, 10[023]", SERVED, "nginx takes it for the final reply; hyper can only skip it"),
    Accepted("early-reply", "next outcome", "closed", SERVED, "RFC 9112 9.3: a server may read the whole body and go on"),
    Accepted("status-latin1-reason", "reason", "Très bien", "", "RFC 9112 4: a proxy may discard the reason"),
    Accepted("status-bodiless-with-length", "reply.content-length", "5", NONE, "RFC 9110 8.6: optional in 304, wrong in 204"),
    Accepted("reply-length-list", "reply.content-length", NONE, "5", "RFC 9110 8.6: equal lengths may be merged"),
    Accepted("reply-length-list", "reply.transfer-encoding", "chunked", NONE, "with that length, no chunks are needed"),
    Accepted("reply-named-in-connection", "reply.x-c", "a", NONE, "RFC 9110 7.6.1 demands its removal"),
    Accepted("reply-trailer-wanted", "reply trailer.x-sum", NONE, "1", "RFC 9112 7.1.2: trailers may be kept"),
]
