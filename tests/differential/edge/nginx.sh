#!/usr/bin/env bash
# Sends generated, unusual HTTP/1 requests and replies through keelson-ingress and Debian's nginx, and compares what the
# backend and the client receive. nginx/accepted.py lists the differences that are intended. Needs root.
#   tests/differential/edge/nginx.sh [--rounds N] [--form PATTERN]      a round has one case of each form in nginx/forms.py
# KEELSON_SEED (default 1) selects the cases. Programs come from KEELSON_BIN (default target/debug).
set -euo pipefail
repo=$(cd "$(dirname "$(realpath "$0")")/../../.." && pwd)
. "$repo/tests/differential/edge/proxies.sh"
if [ "${1:-}" != --inside ]; then
    PATH=$("$repo/tests/differential/edge/install.sh"):$PATH
    restart_isolated debug "$@"
fi

start_api_server
route_to_backend
start_keelson env
# Like keelson-ingress, this nginx streams bodies of any size, takes heads of 64 KiB and reports the port in Host.
# It also reads on after every refusal. By default, that depends on how much of the request has arrived.
start_nginx nginx << CONF
proxy_buffering off; proxy_request_buffering off; client_max_body_size 0; lingering_close always;
large_client_header_buffers 1 64k; proxy_buffer_size 64k; proxy_buffers 4 64k;
proxy_pass_header Server; proxy_pass_header Date;
map \$scheme/\$http_host \$requested_port { ~:([0-9]+)\$ \$1; ~^https 443; default 80; }
$(nginx_proxy "\$requested_port")
CONF
nginx -v
cd "$repo/tests/differential/edge"
python3 -B -m nginx --seed "${KEELSON_SEED:-1}" --host $host --certificate $dir/tls.crt --backend "${port[backend]}" \
    --nginx "${port[nginx-http]}" "${port[nginx-https]}" --keelson "${port[keelson-http]}" "${port[keelson-https]}" "${@:2}"
