#!/usr/bin/env bash
# Compares keelson-ingress with Debian's nginx as a reverse proxy, in alternating rounds on an isolated test host.
#   tests/bench/ingress.sh      needs root, two CPUs, and Debian's nginx and wrk
# Each proxy has one worker on CPU 1, keep-alive on both sides, the same forwarded headers, certificate and cipher,
# and no access log. wrk (64 connections) and the backend (nginx, 1 KiB responses) share CPU 0.
# Programs come from KEELSON_BIN (default target/release). ROUNDS (5) and DURATION (5s) set the length.
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
export KEELSON_BIN=${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/release}
if [ "${1:-}" != --inside ]; then
    hash nginx wrk || { echo "install them with: apt-get install nginx wrk" >&2; exit 1; }
    PATH=$("$repo/tests/reference/fetch.sh" kubernetes):$PATH exec "$repo/tests/isolated.sh" "$0" --inside
fi
dir=/run/bench host=198.51.100.2
export KUBECONFIG=$dir/admin.conf
declare -A pid port=([keelson-http]=8080 [keelson-https]=8443 [nginx-http]=9080 [nginx-https]=9443)

# start_nginx NAME CPU: reads the contents of the http block from standard input.
start_nginx() {
    cat > "$dir/$1.conf" << CONF
daemon off; master_process off; pid $dir/$1.pid; error_log stderr;
events { worker_connections 4096; }
http { access_log off; keepalive_requests 100000000; $(cat) }
CONF
    taskset -c "$2" nginx -e stderr -c "$dir/$1.conf" &
    pid[$1]=$!
}

"$repo/tests/bench/api.sh" start $dir > /dev/null
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench -addext subjectAltName=IP:$host \
    -keyout $dir/tls.key -out $dir/tls.crt 2> /dev/null
start_nginx backend 0 <<< "server { listen $host:8000; return 200 $(printf '%01024d' 0); }"
start_nginx nginx 1 << CONF
upstream backend { server $host:8000; keepalive 256; keepalive_requests 100000000; }
server {
    listen ${port[nginx-http]}; listen ${port[nginx-https]} ssl;
    ssl_certificate $dir/tls.crt; ssl_certificate_key $dir/tls.key; ssl_protocols TLSv1.3;
    location / {
        proxy_pass http://backend; proxy_http_version 1.1;
        proxy_set_header Connection ""; proxy_set_header Host \$http_host;
        proxy_set_header X-Real-IP \$remote_addr; proxy_set_header X-Forwarded-For \$remote_addr;
        proxy_set_header X-Forwarded-Host \$http_host; proxy_set_header X-Forwarded-Port \$server_port;
        proxy_set_header X-Forwarded-Proto \$scheme;
    }
}
CONF
{
    kubectl create namespace keelson-ingress
    kubectl create secret tls bench --cert $dir/tls.crt --key $dir/tls.key
    kubectl create service clusterip bench --tcp 8000
    kubectl create ingress bench --class keelson --rule '/*=bench:8000,tls=bench'
    kubectl create -f - << YAML
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: keelson}
spec: {controller: keelson.io/ingress}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: bench, labels: {kubernetes.io/service-name: bench}}
addressType: IPv4
ports: [{name: "8000", port: 8000}]
endpoints: [{addresses: [$host]}]
YAML
} > /dev/null
taskset -c 1 "$KEELSON_BIN/keelson-ingress" --kubeconfig $KUBECONFIG --controller --workers 1 \
    --http-port "${port[keelson-http]}" --https-port "${port[keelson-https]}" &
pid[keelson]=$!
for name in "${!port[@]}"; do
    [ "$(curl --noproxy '*' -sf --retry 30 --retry-delay 1 --retry-all-errors --cacert $dir/tls.crt \
        "${name#*-}://$host:${port[$name]}/" | wc -c)" = 1024 ] || { echo "$name does not answer" >&2; exit 1; }
done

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
for scheme in http https; do
    for _ in $(seq "${ROUNDS:-5}"); do
        for proxy in nginx keelson; do measure $proxy $scheme >> $dir/$proxy.$scheme; done
    done
    for proxy in nginx keelson; do
        echo "$scheme $proxy: $(median $proxy 1) requests/s, $(median $proxy 2) us of CPU each" \
            "(rounds: $(cut -d' ' -f1 $dir/$proxy.$scheme | xargs))"
    done
    awk "BEGIN { printf \"$scheme keelson/nginx: %.2f\n\", $(median keelson 1) / $(median nginx 1) }"
done
