# shellcheck shell=bash disable=SC2154
# Steps of checks.sh for trust bundles and pod certificates. Upstream's 1.34 has neither in v1.

signer=test.example/pods

# authority NAME: creates a CA with its key in $out/ca.key.
authority() { openssl req -x509 -key "$out/ca.key" -subj "/CN=$1" -days 1; }

# trust_bundle NAME LABEL < PEM
trust_bundle() {
    jq -Rs --arg name "${signer/\//:}:$1" --arg signer $signer --arg set "$2" '{apiVersion: "certificates.k8s.io/v1",
        kind: "ClusterTrustBundle", metadata: {name: $name, labels: {set: $set}}, spec: {signerName: $signer, trustBundle: .}}'
}

prepare_signer() {
    [ ! -e "$out/ca.key" ] || return 0
    openssl genpkey -algorithm ED25519 -out "$out/ca.key"
    authority pods > "$out/ca.crt"
    trust_bundle pods pods < "$out/ca.crt" | create
    touch "$out/issued"
    printf '%s\n' '[ca]' 'default_ca = own' '[own]' "database = $out/issued" "new_certs_dir = $out" 'rand_serial = yes' \
        'unique_subject = no' 'default_md = default' 'policy = names' '[names]' 'commonName = supplied' > "$out/ca.conf"
}

# answer REQUEST CONDITION [STATUS_JSON]
answer() {
    kubectl patch podcertificaterequest "$1" --subresource status --type merge -p "$(jq --arg type "$2" \
        '{status: (. + {conditions: [{type: $type, status: "True", reason: "Test", message: "as asked", lastTransitionTime: (now | todate)}]})}' \
        <<< "${3:-null}")" > /dev/null
}

# pending POD: the names of its unanswered requests.
pending() {
    kubectl get podcertificaterequests --field-selector "spec.podName=$1" -o json |
        jq -er '.items[] | select(.status.conditions == null) | .metadata.name'
}

# sign POD COMMON_NAME: answers the pod's requests with certificates that are due for renewal in six minutes, nearly the least allowed.
sign() {
    local request start
    for request in $(pending "$1"); do
        start=$(($(date +%s) - 240))
        kubectl get podcertificaterequest "$request" -o 'jsonpath={.spec.stubPKCS10Request}' | base64 -d | openssl req -inform DER > "$out/request"
        openssl ca -batch -notext -config "$out/ca.conf" -cert "$out/ca.crt" -keyfile "$out/ca.key" -in "$out/request" -subj "/CN=$2" \
            -startdate "$(date -ud "@$start" +%y%m%d%H%M%SZ)" -enddate "$(date -ud "@$((start + 3600))" +%y%m%d%H%M%SZ)" > "$out/leaf" 2> /dev/null
        answer "$request" Issued "$(jq -Rs --argjson start $start \
            '{certificateChain: ., notBefore: ($start | todate), beginRefreshAt: ($start + 600 | todate), notAfter: ($start + 3600 | todate)}' "$out/leaf")"
    done
}

has_pending() { until_true "${3:-$limit}" "$1 has $2 pending requests" equals "$2" count_pending "$1"; }
count_pending() { pending "$1" | wc -l; }

certificate() { echo "{podCertificate: {signerName: $signer, keyType: $1, $2}}"; }
anchors() { echo "{clusterTrustBundle: {signerName: $signer, labelSelector: {matchLabels: {set: $1}}, path: ca${2:+, $2}}}"; }

# tls_pod NAME SCRIPT SOURCES: a pod with the sources in /data, and with the host's openssl.
tls_pod() {
    local directory mounts='{name: data, mountPath: /data}' volumes="{name: data, projected: {sources: [$3]}}"
    for directory in usr lib lib64; do
        [ -e /$directory ] || continue
        mounts+=", {name: $directory, mountPath: /$directory, readOnly: true}" volumes+=", {name: $directory, hostPath: {path: /$directory}}"
    done
    pod "$1" "$2" "$bound" '' "$mounts" "$volumes" | create
}

trust_bundles() {
    local index
    prepare_signer
    tls_pod many 'grep -c BEGIN /data/ca' "$(anchors many)"
    is_held_back many 'combination of signerName and labelSelector matched zero ClusterTrustBundles'
    tls_pod optional 'wc -c /data/ca' "$(anchors many 'optional: true')"
    reports optional '0 /data/ca'
    for index in {1..110}; do authority "$index" | cat - "$out/ca.crt" | trust_bundle "$index" many; done | kubectl create -f - > /dev/null
    reports many
    until_true "$limit" "the file has each certificate once" equals 111 kubectl exec optional -- grep -c BEGIN /data/ca
    kubectl delete clustertrustbundle "${signer/\//:}:7" > /dev/null
    until_true "$limit" "the file follows a deletion" equals 110 kubectl exec many -- grep -c BEGIN /data/ca
}

key_types() {
    local type sources=''
    prepare_signer
    for type in RSA3072 RSA4096 ECDSAP256 ECDSAP384 ECDSAP521 ED25519; do
        sources+="$(certificate $type "keyPath: $type.key, certificateChainPath: $type.crt"),"
    done
    # shellcheck disable=SC2016
    tls_pod keys 'cd /data; for key in *.key; do openssl pkey -in $key -pubout > /tmp/public; openssl x509 -in ${key%key}crt -pubkey -noout | cmp - /tmp/public && echo match; done | wc -l; openssl pkey -in RSA4096.key -text' "$sources"
    has_pending keys 6
    is_held_back keys 'credential bundle is not issued yet'
    sign keys keys
    reports keys '4096 bit'
    equals 6 head -n 1 "$out/keys"
    kubectl delete pod keys > /dev/null
}

refused_certificates() {
    tls_pod denied true "$(certificate ED25519 'keyPath: key, maxExpirationSeconds: 3600, userAnnotations: {test.example/role: db}')"
    has_pending denied 1
    equals '3600 {"test.example/role":"db"}' kubectl get podcertificaterequest "$(pending denied)" \
        -o 'jsonpath={.spec.maxExpirationSeconds} {.spec.unverifiedUserAnnotations}'
    kubectl delete podcertificaterequest "$(pending denied)" > /dev/null
    has_pending denied 1
    answer "$(pending denied)" Denied
    has_event denied 'was denied, reason="Test", message="as asked"'
    is_held_back denied 'PodCertificateRequest was permanently denied'
}

# talks GENERATION: the client and the server accept each other's certificates of that generation.
talks() {
    kubectl exec client -- sh -c 'printf "GET / HTTP/1.0\r\n\r\n" |
        openssl s_client -connect 127.0.0.1:8443 -cert /data/own -CAfile /data/ca -verify_return_error -ign_eof' > "$out/talk" 2>&1
    grep -q "^subject=CN *= *server-$1" "$out/talk" && grep -q "Subject: CN *= *client-$1" "$out/talk"
}

# sign_both GENERATION [LIMIT]
sign_both() {
    local name
    for name in server client; do
        has_pending $name 1 "${2:-}"
        sign $name "$name-$1"
    done
    until_true "$limit" "the pods talk with the certificates $1" talks "$1"
}

mutual_tls() {
    local sources
    prepare_signer
    sources="$(certificate ECDSAP256 'credentialBundlePath: own'), $(anchors pods)"
    tls_pod server '(while :; do openssl s_server -accept 127.0.0.1:8443 -naccept 1 -www -cert /data/own -CAfile /data/ca -Verify 1 -verify_return_error; done &)' "$sources"
    tls_pod client true "$sources"
    sign_both 1
    # While the signer is silent, a restarted kubelet starts a container with the certificate that it has.
    stop_kubelet
    start_kubelet
    has_pending client 1
    echo > "$out/client.exit"
    becomes pod/client '{..restartCount} {..ready}' '1 true'
    until_true "$limit" "the pods still talk" talks 1
    sign_both 2
    sign_both 3 600
    equals '0 1' kubectl get pods server client -o 'jsonpath={..restartCount}'
}
