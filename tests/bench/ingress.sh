#!/usr/bin/env bash
# Compares keelson-ingress with Debian's nginx and Traefik as a reverse proxy, in alternating rounds on an isolated test host.
#   tests/bench/ingress.sh      needs root, two CPUs, and wrk
# Each proxy has one worker on CPU 1, keep-alive on both sides, the same forwarded headers, certificate and cipher,
# and no access log. wrk (64 connections) and the backend (nginx, 1 KiB responses) share CPU 0.
# Programs come from KEELSON_BIN (default target/release). ROUNDS (5) and DURATION (5s) set the length.
# RIVALS ("nginx traefik") names the proxies to compare with.
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
. "$repo/tests/differential/edge/proxies.sh"
read -ra rivals <<< "${RIVALS:-nginx traefik}"
has_traefik() { [[ " ${rivals[*]} " = *' traefik '* ]]; }
if [ "${1:-}" != --inside ]; then
    hash wrk || { echo "install it with: apt-get install wrk" >&2; exit 1; }
    if has_traefik; then PATH=$("$repo/tests/harness/reference/fetch.sh" traefik):$PATH; fi
    restart_isolated release
fi
port+=([traefik-http]=7080 [traefik-https]=7443)
proxies=(keelson "${rivals[@]}")

start_traefik() {
    cat > $dir/routes.yaml << YAML
http:
  routers:
    http: {entryPoints: [http], rule: 'PathPrefix("/")', service: web}
    https: {entryPoints: [https], rule: 'PathPrefix("/")', service: web, tls: {}}
  services:
    web: {loadBalancer: {servers: [{url: "http://$host:${port[backend]}"}]}}
tls:
  stores: {default: {defaultCertificate: {certFile: $dir/tls.crt, keyFile: $dir/tls.key}}}
YAML
    NO_PROXY='*' "$@" traefik --global.checkNewVersion=false --global.sendAnonymousUsage=false --log.level=ERROR \
        --entryPoints.http.address=":${port[traefik-http]}" --entryPoints.https.address=":${port[traefik-https]}" \
        --serversTransport.maxIdleConnsPerHost=256 --providers.file.filename=$dir/routes.yaml --providers.file.watch=false &
    pid[traefik]=$!
}

start_api_server
route_to_backend
start_nginx backend taskset -c 0 <<< "server { listen $host:${port[backend]}; return 200 $(printf '%01024d' 0); }"
start_nginx nginx taskset -c 1 <<< "$(nginx_proxy "\$server_port")"
start_keelson taskset -c 1
if has_traefik; then start_traefik taskset -c 1; fi
for name in "${proxies[@]/%/-http}" "${proxies[@]/%/-https}"; do
    [ "$(await_answer "${name#*-}://$host:${port[$name]}/" | wc -c)" = 1024 ] || { echo "$name does not answer" >&2; exit 1; }
done
# Traefik's choice of a TLS 1.3 cipher cannot be set, so wrk offers only one.
cat > $dir/openssl.cnf << CONF
openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = defaults
[defaults]
Ciphersuites = TLS_AES_128_GCM_SHA256
CONF
export OPENSSL_CONF=$dir/openssl.cnf

cpu_us() { awk -v hz="$(getconf CLK_TCK)" '{ printf "%.0f", ($14 + $15) * 1e6 / hz }' "/proc/${pid[$1]}/stat"; }

# measure PROXY SCHEME: prints requests per second and the proxy's CPU microseconds per request.
measure() {
    local before
    before=$(cpu_us "$1")
    taskset -c 0 wrk -t 1 -c 64 -d "${DURATION:-5s}" "$2://$host:${port[$1-$2]}/" > $dir/wrk
    if grep -E 'Non-2xx|Socket errors' $dir/wrk >&2; then exit 1; fi
    awk -v us=$(($(cpu_us "$1") - before)) '/requests in/ { n = $1 } /^Requests/ { printf "%d %.1f\n", $2, us / n }' $dir/wrk
}

# median PROXY COLUMN
median() { cut -d' ' -f"$2" "$dir/$1.$scheme" | sort -n | awk '{ v[NR] = $1 } END { print v[int((NR + 1) / 2)] }'; }

nginx -v
if has_traefik; then traefik version | sed -n 's/^Version: */Traefik version: /p'; fi
for scheme in http https; do
    for _ in $(seq "${ROUNDS:-5}"); do
        for proxy in "${proxies[@]}"; do measure "$proxy" $scheme >> "$dir/$proxy.$scheme"; done
    done
    for proxy in "${proxies[@]}"; do
        echo "$scheme $proxy: $(median "$proxy" 1) requests/s, $(median "$proxy" 2) us of CPU each" \
            "(rounds: $(cut -d' ' -f1 "$dir/$proxy.$scheme" | xargs))"
    done
    for proxy in "${rivals[@]}"; do
        awk "BEGIN { printf \"$scheme keelson/$proxy: %.2f\n\", $(median keelson 1) / $(median "$proxy" 1) }"
    done
done
