#!/bin/sh
# CGI script of the frontend: GET shows the entries, and POST adds the form field "message".
set -eu

# store METHOD BODY: prints the body of the store's response; fails unless its status is 200.
store() {
    address=$(getent ahostsv4 guestbook-store | awk '{ print $1; exit }')
    printf '%s / HTTP/1.0\r\nContent-Length: %s\r\n\r\n%s' "$1" "$(printf %s "$2" | wc -c)" "$2" |
        nc -w 10 "$address" 80 | awk 'NR == 1 { ok = $2 == 200 } body { print } /^\r$/ { body = 1 } END { exit !ok }'
}

# finish STATUS [HEADER]
finish() {
    printf 'Status: %s\r\n%s\r\n\r\n%s\n' "$1" "${2:-Content-Type: text/plain}" "$1"
    exit
}

if [ "$REQUEST_METHOD" = POST ]; then
    message=$(head -c "${CONTENT_LENGTH:-0}" | tr '&' '\n' | sed -n 's/^message=//p')
    [ -n "$message" ] || finish '400 Bad Request'
    store POST "$(httpd -d "$message")" > /dev/null || finish '503 Service Unavailable'
    finish '303 See Other' 'Location: /'
fi

entries=$(store GET '') || finish '503 Service Unavailable'
printf 'Content-Type: text/html; charset=utf-8\r\n\r\n'
cat << HTML
<!doctype html>
<html lang="en">
<title>$TITLE</title>
<style>body { font: 1.1rem system-ui; max-width: 36rem; margin: 3rem auto }</style>
<h1>$TITLE</h1>
<form method="post"><label>Message <input name="message" maxlength="200" required></label> <button>Sign</button></form>
<ul>
$(printf %s "$entries" | sed 's/&/\&amp;/g; s/</\&lt;/g; s|.*|<li>&</li>|')
</ul>
<p>Served by $(hostname)</p>
HTML
