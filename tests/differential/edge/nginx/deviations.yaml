# Intended differences from nginx. ../../README.md describes the format.

# Requests that only nginx serves
- {reason: decision, why: 'RFC 9112 3: lenient parsing of spaces is optional',
   case: '^(line-extra-spaces|line-trailing-space)$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}
- {reason: decision, why: 'hyper refuses versions that do not exist; RFC 9110 2.5 advises otherwise',
   case: '^version-higher-minor$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}
- {reason: decision, why: 'RFC 9112 3: an invalid target should get 400',
   case: '^(target-latin1|target-escaped-after-chunks)$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}
- {reason: decision, why: 'docs/concepts/ingress.md: backends disagree about what such a path names',
   case: '^target-dot-segment$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}
- {reason: decision, why: 'RFC 9112 3.2: 400 for a Host that names no host and port',
   case: '^(host-invalid-port|host-punctuation)$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}
- {reason: decision, why: 'RFC 9112 2.2: a head outside the grammar should get 400',
   case: '^(header-invalid-name|header-control)$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}
- {reason: decision, why: 'RFC 9110 5.4 allows a limit, which is 256 headers',
   case: '^header-too-many$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^431$'}
- {reason: decision, why: 'RFC 9112 7.1: the line of a chunk ends with CRLF',
   case: '^chunk-bare-lf$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^400$'}

# Requests that only keelson-ingress serves
- {reason: decision, why: 'RFC 9110 9.1: a method is any token',
   case: '^method-other-token$', at: '^outcome$', upstream: '^400$', keelson: '^forwarded, relayed$'}
- {reason: decision, why: 'RFC 9110 9.3.8 defines the method, and an HTTPRoute can match it',
   case: '^method-trace$', at: '^outcome$', upstream: '^405$', keelson: '^forwarded, relayed$'}
- {reason: decision, why: 'RFC 9110 8.6: equal lengths may be merged',
   case: '^length-twice$', at: '^outcome$', upstream: '^400$', keelson: '^forwarded, relayed$'}
- {reason: decision, why: 'RFC 9112 6.1: the chunks may decide, if the connection is then closed',
   case: '^length-and-chunks$', at: '^outcome$', upstream: '^400$', keelson: '^forwarded, relayed$'}

# Refusals with another status
- {reason: decision, why: 'RFC 9110 6.2: 505 is optional',
   case: '^version-higher-major$', at: '^outcome$', upstream: '^505$', keelson: '^400$'}
- {reason: decision, why: 'docs/reference/limits.md: one limit covers the whole head; RFC 9112 3 asks for 414',
   case: '^target-too-long$', at: '^outcome$', upstream: '^414$', keelson: '^431$'}
- {reason: decision, why: 'RFC 6585 5 defines 431 for this',
   case: '^header-too-long$', at: '^outcome$', upstream: '^400$', keelson: '^431$'}
- {reason: decision, why: 'RFC 9112 6.3 demands 400 unless the last coding is chunked',
   case: '^coding-not-chunked$', at: '^outcome$', upstream: '^501$', keelson: '^400$'}
- {reason: decision, why: 'RFC 9112 8: an incomplete request may get an error',
   case: '^half-close-in-body$', at: '^outcome$', upstream: '^closed$', keelson: '^400$'}

# What the backend receives
- {reason: decision, why: 'docs/concepts/ingress.md: these are percent-encoded',
   case: '^target-escaped$', at: '^target$', upstream: '^/<`>\?"<>$', keelson: '^/%3C%60%3E\?%22%3C%3E$'}
- {reason: decision, why: 'RFC 9110 7.1: a target has no fragment',
   case: '^target-fragment$', at: '^target$', upstream: '^/a\?b#c$', keelson: '^/a\?b$'}
- {reason: decision, why: 'RFC 9112 3.2.2: the target wins',
   case: '^target-absolute-other-host$', at: '^request.(x-forwarded-)?host$', upstream: '^a.test$', keelson: '^b.test$'}
- {reason: decision, why: 'RFC 9112 3.2: HTTP/1.1 needs Host, if only an empty one',
   case: '^http10-without-host$', at: '^request.host$', upstream: '^\(absent\)$', keelson: '^$'}
- {reason: decision, why: 'RFC 9110 5.1: a proxy forwards unknown headers',
   case: '^header-token-name$', at: '^request.x_c.d$', upstream: '^\(absent\)$', keelson: '^a$'}
- {reason: decision, why: 'RFC 9110 7.6.1 demands its removal',
   case: '^header-named-in-connection$', at: '^request.x-c$', upstream: '^a$', keelson: '^\(absent\)$'}
- {reason: decision, why: 'RFC 9110 7.6.1 advises its removal',
   case: '^header-proxy-connection$', at: '^request.proxy-connection$', upstream: '^a$', keelson: '^\(absent\)$'}
- {reason: decision, why: 'docs/concepts/ingress.md: dropped',
   case: '^header-forwarding$', at: '^(request.(forwarded|x-forwarded-prefix|proxy))$', upstream: '^a$', keelson: '^\(absent\)$'}
- {reason: decision, why: 'RFC 9112 7.1.2: trailers may be kept',
   case: '^trailer-announced$', at: '^request trailer.x-sum$', upstream: '^\(absent\)$', keelson: '^1$'}
- {reason: decision, why: 'RFC 9110 10.1.4: client and proxy both take trailers',
   case: '^reply-trailer-wanted$', at: '^request.te$', upstream: '^\(absent\)$', keelson: '^trailers$'}

# Replies that only nginx relays
- {reason: decision, why: 'RFC 9110 15.6.3: not HTTP/1',
   case: '^(status-invalid|status-not-http)$', at: '^outcome$', upstream: '^forwarded, malformed start line$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9112 4: not a status line of HTTP/1.0 or 1.1',
   case: '^(status-extra-spaces|status-other-version)$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9110 7.8: a server switches only to a requested protocol',
   case: '^status-101-unasked$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9110 15.6.3: the head is invalid',
   case: '^(reply-header-control|reply-header-without-colon)$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9110 5.4 allows a limit, which is 256 headers',
   case: '^reply-header-too-many$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9112 6.1: such framing must count as faulty',
   case: '^reply-http10-chunks$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9112 6.3 demands 502',
   case: '^reply-length-invalid$', at: '^outcome$', upstream: '^forwarded, relayed( cut)?$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9112 6.1: a coding cannot be dropped without decoding it',
   case: '^reply-coding$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, 502$'}
- {reason: decision, why: 'RFC 9112 7.1: the line of a chunk ends with CRLF',
   case: '^reply-chunk-bare-lf$', at: '^outcome$', upstream: '^forwarded, relayed$', keelson: '^forwarded, relayed cut$'}

# What the client receives
- {reason: decision, why: 'RFC 9110 10.1.1: 100 is optional without a body',
   case: '^expect-without-body$', at: '^outcome$', upstream: '^forwarded, 100 relayed$', keelson: '^forwarded, relayed$'}
- {reason: decision, why: 'nginx takes it for the final reply; hyper can only skip it',
   case: '^status-interim$', at: '^outcome$', upstream: '^forwarded, 10[023]$', keelson: '^forwarded, relayed$'}
- {reason: decision, why: 'RFC 9112 9.3: a server may read the whole body and go on',
   case: '^early-reply$', at: '^next outcome$', upstream: '^closed$', keelson: '^forwarded, relayed$'}
- {reason: decision, why: 'RFC 9112 4: a proxy may discard the reason',
   case: '^status-latin1-reason$', at: '^reason$', upstream: '^Très bien$', keelson: '^$'}
- {reason: decision, why: 'RFC 9110 8.6: optional in 304, wrong in 204',
   case: '^status-bodiless-with-length$', at: '^reply.content-length$', upstream: '^5$', keelson: '^\(absent\)$'}
- {reason: decision, why: 'RFC 9110 8.6: equal lengths may be merged',
   case: '^reply-length-list$', at: '^reply.content-length$', upstream: '^\(absent\)$', keelson: '^5$'}
- {reason: decision, why: 'with that length, no chunks are needed',
   case: '^reply-length-list$', at: '^reply.transfer-encoding$', upstream: '^chunked$', keelson: '^\(absent\)$'}
- {reason: decision, why: 'RFC 9110 7.6.1 demands its removal',
   case: '^reply-named-in-connection$', at: '^reply.x-c$', upstream: '^a$', keelson: '^\(absent\)$'}
- {reason: decision, why: 'RFC 9112 7.1.2: trailers may be kept',
   case: '^reply-trailer-wanted$', at: '^reply trailer.x-sum$', upstream: '^\(absent\)$', keelson: '^1$'}
