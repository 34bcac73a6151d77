#!/usr/bin/env bash
# Counts the instructions that keelson-ingress and Debian's nginx execute for one request, without the kernel's.
#   tests/bench/ingress-instructions.sh [PROXY...]      needs root, valgrind and h2load; a busy machine will do
# The setup is that of ingress.sh. The case h2c has an HTTP/2 backend. PROFILES names a directory for callgrind's files.
# Programs come from KEELSON_BIN (default target/release).
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
. "$repo/tests/differential/edge/proxies.sh"
if [ "${1:-}" != --inside ]; then
    hash valgrind h2load || { echo "install them with: apt-get install valgrind nghttp2-client" >&2; exit 1; }
    [ $# != 0 ] || set -- nginx keelson
    restart_isolated release "$@"
fi
counter=(taskset -c 0 valgrind -q --tool=callgrind --callgrind-out-file="$dir/profile")

# count PROXY CASE URL REQUESTS: prints the instructions since the last call.
count() {
    h2load --h1 -c 16 -n "$4" --tls13-ciphers TLS_AES_128_GCM_SHA256 "$3" | grep "codes: $4 2xx" > /dev/null || return
    vgdb --pid="${pid[$1]}" dump > /dev/null 2>&1
    mv $dir/profile.* "${PROFILES:-$dir}/$1.$2"
    awk '$1 == "summary:" { print $2 }' "${PROFILES:-$dir}/$1.$2"
}

# measure PROXY CASE URL: the difference of two runs leaves out the cost of connecting.
measure() {
    local short long
    await_answer "$3" > /dev/null
    count "$@" 160 > /dev/null
    short=$(count "$@" 160)
    long=$(count "$@" 2160)
    echo "$2 $1: $(((long - short) / 2000)) instructions per request"
}

start_api_server
route_to_backend
add_rule h2c /h2c "${port[h2c]}" backend-protocol=GRPC
start_nginx backend <<< "server { listen $host:${port[backend]}; listen $host:${port[h2c]} http2; return 200 $(printf '%01024d' 0); }"
for proxy in "${@:2}"; do
    case $proxy in
        nginx) start_nginx nginx "${counter[@]}" <<< "$(nginx_proxy "\$server_port")" ;;
        keelson) start_keelson "${counter[@]}" ;;
    esac
    measure "$proxy" https "https://$host:${port[$proxy-https]}/"
    measure "$proxy" http "http://$host:${port[$proxy-http]}/"
    measure "$proxy" h2c "http://$host:${port[$proxy-http]}/h2c/"
done
