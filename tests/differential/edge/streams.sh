#!/usr/bin/env bash
# Gives keelson-ingress and Debian's nginx paused streams, more streams than a backend connection allows, and a restart
# with open WebSockets. Fails if Keelson loses another client's request or exceeds the memory in streams.py. Needs root.
#   tests/differential/edge/streams.sh      programs come from KEELSON_BIN (default target/debug)
set -euo pipefail
repo=$(cd "$(dirname "$(realpath "$0")")/../../.." && pwd)
. "$repo/tests/differential/edge/proxies.sh"
if [ "${1:-}" != --inside ]; then
    PATH=$("$repo/tests/differential/edge/install.sh"):$PATH
    restart_isolated debug
fi

ulimit -n "$(ulimit -Hn)"
start_api_server
route_to_backend
add_rule h2c /h2c "${port[h2c]}" backend-protocol=GRPC proxy-read-timeout=600
truncate -s 1G $dir/large
start_nginx backend << CONF
server {
    listen $host:${port[h2c]} http2; http2_max_concurrent_streams 100; send_timeout 600;
    location /h2c/large { alias $dir/large; }
    location /h2c/slow { alias $dir/large; limit_rate 200; }
    location / { return 200 ok; }
}
CONF
nginx_master=on start_nginx nginx << CONF
upstream h2c { server $host:${port[h2c]}; keepalive 256; }
server {
    listen ${port[nginx-http]}; send_timeout 600;
    location /h2c/ { grpc_pass grpc://h2c; grpc_read_timeout 600; }
    location / {
        proxy_pass http://$host:${port[backend]}; proxy_http_version 1.1;
        proxy_set_header Upgrade \$http_upgrade; proxy_set_header Connection upgrade;
    }
}
CONF
mkdir $dir/units
cat "$repo/deploy/systemd/keelson-ingress.service" - > $dir/units/keelson.service << UNIT
ExecStart=$KEELSON_BIN/keelson-ingress --kubeconfig $KUBECONFIG --http-port ${port[keelson-http]} --https-port ${port[keelson-https]}
UNIT
"$KEELSON_BIN/keelson-supervisor" start --units $dir/units --run-dir $dir --log-dir $dir
for proxy in nginx keelson; do
    await_answer "http://$host:${port[$proxy-http]}/h2c/" > /dev/null
    python3 -B "$repo/tests/differential/edge/streams.py" $proxy $host "${port[$proxy-http]}" "${port[backend]}" $dir/$proxy.pid
done
