# shellcheck shell=bash disable=SC2034
# Runs keelson-ingress and nginx in front of one backend; sourced, not run. Expects: repo.

dir=/run/proxies host=198.51.100.2
export KUBECONFIG=$dir/admin.conf
declare -A pid port=([backend]=8000 [h2c]=8001 [keelson-http]=8080 [keelson-https]=8443 [nginx-http]=9080 [nginx-https]=9443)

# restart_isolated PROFILE [ARGUMENT...]: runs the script again with --inside, on the test host that the other functions need.
restart_isolated() {
    KEELSON_BIN=$(realpath "${KEELSON_BIN:-${CARGO_TARGET_DIR:-$repo/target}/$1}")
    export KEELSON_BIN
    PATH=$(dirname "$("$repo/tests/harness/reference/fetch.sh" nginx)")/sbin:$PATH
    PATH=$("$repo/tests/harness/reference/fetch.sh" kubernetes):$PATH exec "$repo/tests/harness/isolated.sh" "$0" --inside "${@:2}"
}

start_api_server() {
    "$repo/tests/bench/api.sh" start $dir > /dev/null
    kubectl create namespace keelson-ingress > /dev/null
    kubectl create -f - > /dev/null << YAML
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: keelson}
spec: {controller: keelson.io/ingress}
YAML
}

# Makes a certificate, and an Ingress that sends every request to the backend.
route_to_backend() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -addext subjectAltName=IP:$host \
        -keyout $dir/tls.key -out $dir/tls.crt 2> /dev/null
    kubectl create configmap keelson-ingress --namespace kube-system --from-literal default-ssl-certificate=default/web
    kubectl create secret tls web --cert $dir/tls.crt --key $dir/tls.key
    add_rule web / "${port[backend]}"
} > /dev/null

# add_rule NAME PREFIX PORT [ANNOTATION...]: an Ingress and a Service that lead to a port of this host.
add_rule() {
    local annotations=("${@:4}")
    kubectl create service clusterip "$1" --tcp "$3"
    kubectl create ingress "$1" --class keelson --rule "$2*=$1:$3" "${annotations[@]/#/--annotation=ingress.keelson.io/}"
    kubectl create -f - << YAML
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: $1, labels: {kubernetes.io/service-name: $1}}
addressType: IPv4
ports: [{name: "$3", port: $3}]
endpoints: [{addresses: [$host]}]
YAML
} > /dev/null

# await_answer URL
await_answer() { curl --noproxy '*' -sf --retry 90 --retry-delay 1 --retry-all-errors --cacert $dir/tls.crt "$1"; }

# start_keelson [LAUNCHER...]: it has one worker for each CPU that it may use, up to four.
start_keelson() {
    "$@" "$KEELSON_BIN/keelson-ingress" --kubeconfig $KUBECONFIG --controller \
        --http-port "${port[keelson-http]}" --https-port "${port[keelson-https]}" &
    pid[keelson]=$!
}

# start_nginx NAME [LAUNCHER...]: reads the contents of the http block from standard input.
start_nginx() {
    cat > "$dir/$1.conf" << CONF
daemon off; master_process ${nginx_master:-off}; user root; pid $dir/$1.pid; error_log stderr crit;
events { worker_connections 4096; }
http {
    $(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $dir/$1-$kind;"; done)
    access_log off; keepalive_requests 100000000; $(cat)
}
CONF
    "${@:2}" nginx -e stderr -c "$dir/$1.conf" &
    pid[$1]=$!
}

# nginx_proxy PORT: prints a reverse proxy that sets the same headers as keelson-ingress. PORT is its X-Forwarded-Port.
nginx_proxy() {
    cat << CONF
upstream backend { server $host:${port[backend]}; keepalive 256; keepalive_requests 100000000; }
upstream h2c { server $host:${port[h2c]}; keepalive 256; keepalive_requests 100000000; }
server {
    listen ${port[nginx-http]}; listen ${port[nginx-https]} ssl;
    ssl_certificate $dir/tls.crt; ssl_certificate_key $dir/tls.key; ssl_protocols TLSv1.3;
    location /h2c/ { grpc_pass grpc://h2c; }
    location / {
        proxy_pass http://backend; proxy_http_version 1.1;
        proxy_set_header Connection ""; proxy_set_header Host \$http_host;
        proxy_set_header X-Real-IP \$remote_addr; proxy_set_header X-Forwarded-For \$remote_addr;
        proxy_set_header X-Forwarded-Host \$http_host; proxy_set_header X-Forwarded-Port $1;
        proxy_set_header X-Forwarded-Proto \$scheme;
    }
}
CONF
}
