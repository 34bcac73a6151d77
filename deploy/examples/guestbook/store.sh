#!/bin/sh
# CGI script of the store: POST appends one line to the volume, and every request returns the last 50 lines.
set -eu
touch /data/entries
if [ "$REQUEST_METHOD" = POST ]; then
    entry=$(head -c "${CONTENT_LENGTH:-0}" | tr '\r\n' '  ')
    printf '%s\n' "$entry" >> /data/entries
    sync /data/entries /data
fi
printf 'Content-Type: text/plain\r\n\r\n'
tail -n 50 /data/entries
