#!/usr/bin/env bash
# Compares what a joining node relies on: both kubeadms' tokens and cluster-info, and both kubelets' signing requests and
# certificates. joining-differences.txt lists the deliberate differences.
#   tests/cluster.sh tests/differential/kubeadm/joining.sh
set -euo pipefail
here=$(dirname "$(realpath "$0")")
. "$here/describe.sh"
. "$here/../../system/machines/assert.sh"
declare -A directories=([ours]=$KEELSON_BIN [upstream]=$("$here/../../harness/reference/fetch.sh" kubernetes))
cd "$(mktemp -d -p /run)"
cp "$KEELSON_DIR/pki/ca.crt" authorities.pem
server=$(kubectl config view -o 'jsonpath={..server}') secret=0123456789abcdef
discovery_objects=(configmap/cluster-info role{,binding}/kubeadm:bootstrap-signer-clusterinfo clusterrole/kubeadm:get-nodes
    clusterrolebinding/kubeadm:{get-nodes,kubelet-bootstrap,node-autoapprove-{bootstrap,certificate-rotation}})

# As on an administrator's own machine, kubeadm has nothing but the kubeconfig.
kubeadm() { env -u KEELSON_DIR "${directories[$side]}/kubeadm" "$@" --kubeconfig "$KUBECONFIG"; }
label() { sed "s|^|$1: |"; }

# Prints one line for each value of the JSON. Times become the hours from now.
flatten() {
    jq -r 'del(.metadata | .uid, .resourceVersion, .creationTimestamp, .managedFields) | paths(scalars) as $path
        | "\($path | join(".")) \(getpath($path) | (fromdate? | "in \((. - now) / 3600 | round | fabs) h") // tojson)"'
}

# describe_token ID FLAG...
describe_token() {
    kubeadm token create "$1.$secret" "${@:2}" | sed 's/ *$//' | label "output of $1"
    kubectl get secret -n kube-system "bootstrap-token-$1" -o json | jq '.data[] |= @base64d' | flatten | label "Secret of $1"
    kubeadm token list -o json | jq "select(.token == \"$1.$secret\")" | flatten | label "JSON of $1"
}

describe_tokens() {
    # Upstream aligns the heading with the first row, and this ID sorts before the random ones.
    describe_token 000000
    describe_token empty0 --groups '' --usages=
    describe_token custom --ttl 0 --usages authentication --description 'for a test'
    describe_token groups --ttl 2h --groups system:bootstrappers:a,system:bootstrappers:b --print-join-command
    "${directories[$side]}/kubeadm" token generate | sed 's/[a-z0-9]/x/g' | label generated
    kubeadm token list | grep -E "^TOKEN|$secret" | sed -E 's/[0-9]{4}-[0-9:T-]*Z/TIME/; s/ +$//' | label list
    kubeadm token delete 000000 empty0 custom "groups.$secret" | label deletion
}

describe_discovery() {
    local object
    kubectl get configmap -n kube-public cluster-info -o 'jsonpath={.data.kubeconfig}' > cluster-info.conf
    describe_kubeconfig cluster-info.conf | label cluster-info
    for object in "${discovery_objects[@]}"; do
        kubectl get -n kube-public "$object" -o json | jq 'del(.data)' | flatten | label "$object"
    done
}

# Our kubeadm has made the objects with the cluster, and upstream's makes them again.
replace_discovery() {
    kubectl delete -n kube-public "${discovery_objects[@]}" > /dev/null
    cat > init.yaml << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 198.51.100.2}
nodeRegistration: {criSocket: "unix:///run/none.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $("${directories[upstream]}/kubeadm" version -o short)
END
    kubeadm init phase bootstrap-token --config init.yaml > /dev/null
}

# run_kubelet SERVER_TLS_BOOTSTRAP: a second kubelet on this host gets its credentials with a token, and is stopped.
run_kubelet() {
    local pid
    rm -rf node && mkdir node
    kubectl config --kubeconfig bootstrap.conf set-cluster kubernetes --server "$server" --certificate-authority authorities.pem --embed-certs
    kubectl config --kubeconfig bootstrap.conf set-credentials joining --token "$(side=ours kubeadm token create)"
    kubectl config --kubeconfig bootstrap.conf set-context joining --cluster kubernetes --user joining
    kubectl config --kubeconfig bootstrap.conf use-context joining
    cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$(find "$KEELSON_DIR" -name containerd.sock)
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
healthzPort: 10348
port: 10350
rotateCertificates: true
serverTLSBootstrap: $1
END
    "${directories[$side]}/kubelet" --config kubelet.yaml --bootstrap-kubeconfig bootstrap.conf --kubeconfig "$PWD/node/kubelet.conf" \
        --cert-dir "$PWD/node/pki" --root-dir "$PWD/root-$side" --hostname-override joining &> "$KEELSON_DIR/log/joining.log" &
    pid=$!
    until_true 60 "$side: the node has registered" kubectl get node joining
    [ "$1" = false ] || until_true 60 "$side: the kubelet has a serving certificate" approve_serving_certificate
    kill $pid
    wait $pid || true
    kubectl delete node joining
}

approve_serving_certificate() {
    kubectl get csr --field-selector spec.signerName=kubernetes.io/kubelet-serving -o name | xargs -r kubectl certificate approve
    test -e node/pki/kubelet-server-current.pem
}

# describe_kubelet SERVER_TLS_BOOTSTRAP
describe_kubelet() {
    local file request signer
    run_kubelet "$1" >&2
    {
        stat -c 'mode %a' node/kubelet.conf
        describe_kubeconfig node/kubelet.conf
    } | label kubelet.conf
    for file in node/pki/*; do
        { stat -c '%F, mode %a' "$file" && { readlink "$file" || describe_bundle "$file"; }; } | label "$1 ${file##*/}"
    done | sed -E 's/[0-9]{4}(-[0-9]{2}){5}/TIME/; s/@[0-9]+/@SECONDS/'
    for request in $(kubectl get csr -o name); do
        signer=$(kubectl get "$request" -o 'jsonpath={.spec.signerName}')
        kubectl get "$request" -o 'jsonpath={.spec.request}' | base64 -d > request.pem
        {
            kubectl get "$request" -o json | jq '{name: .metadata.generateName} + (.spec | {usages, expirationSeconds})' | flatten
            describe_pem request.pem
        } | label "request to $signer"
        kubectl delete "$request" > /dev/null
    done
}

# describe_bundle FILE: each of its PEM blocks, with its place.
describe_bundle() {
    local block
    rm -f block-*
    csplit --quiet --elide-empty-files --prefix block- "$1" '/^-----BEGIN/' '{*}'
    for block in block-*; do describe_pem "$block" | label "$block"; done
}

for side in ours upstream; do
    [ $side = ours ] || replace_discovery
    {
        describe_discovery
        describe_tokens
        describe_kubelet false
        describe_kubelet true
    } | sort -u > "$side.txt"
done
print_differences > found.txt
judge "$here/joining-differences.txt"
echo "tokens, cluster-info and the kubelet's certificates: passed"
