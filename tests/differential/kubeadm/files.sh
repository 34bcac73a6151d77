#!/usr/bin/env bash
# Compares the keys, certificates, signing requests and kubeconfigs that both kubeadms write, with each kind of key and
# with a supplied CA. differences.txt lists the deliberate differences. Needs root.
#   files.sh BIN_DIR
set -euo pipefail
here=$(dirname "$(realpath "$0")")
if [ "${1:?usage: files.sh BIN_DIR}" != --inside ]; then
    upstream=$("$here/../../harness/reference/fetch.sh" kubernetes)
    exec "$here/../../harness/isolated.sh" "$here/files.sh" --inside "$(realpath "$1")/kubeadm" "$upstream/kubeadm"
fi
. "$here/describe.sh"
declare -A programs=([ours]=$2 [upstream]=$3)
work=$(mktemp -d -p /run)
cd "$work"
# Both programs use their default paths, in a copy of /etc.
mkdir upper scratch
mount -t overlay -o "lowerdir=/etc,upperdir=$work/upper,workdir=$work/scratch" overlay /etc
mkdir -p /etc/kubernetes

# configure ALGORITHM: upstream would look up the latest version if none were given.
configure() {
    cat > config.yaml << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 198.51.100.2}
nodeRegistration: {name: node1, criSocket: "unix:///run/none.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $("${programs[$side]}" version -o short)
encryptionAlgorithm: $1
apiServer: {certSANs: [api.example, "2001:db8::7"]}
END
}

kubeadm() { "${programs[$side]}" "$@" --config config.yaml; }

# describe STAGE FILE...: files below /etc/kubernetes.
describe() {
    local file
    cat /etc/kubernetes/pki/{ca,front-proxy-ca,etcd/ca}.crt > authorities.pem
    for file in "${@:2}"; do
        {
            stat -c 'mode %a' "/etc/kubernetes/$file"
            case $file in
                *.conf) describe_kubeconfig "/etc/kubernetes/$file" ;;
                *) describe_pem "/etc/kubernetes/$file" ;;
            esac
        } | sed "s|^|$1 $file: |"
    done
}

# run_all ALGORITHM [CA_SUBJECT]: prints what the program writes. Only upstream's files are described, so it runs first.
run_all() {
    local files=/etc/kubernetes names
    mount -t tmpfs tmpfs $files
    mount -t tmpfs tmpfs /var/lib/kubelet
    configure "$1"
    [ $# = 1 ] || supply_ca "$2"
    kubeadm init phase certs all > /dev/null
    kubeadm init phase kubeconfig all > /dev/null
    kubeadm kubeconfig user --client-name alice --org a --org b --org c --validity-period 48h > $files/user.conf
    kubeadm kubeconfig user --client-name bob --token abc > $files/token.conf
    kubeadm certs generate-csr --cert-dir $files/requests --kubeconfig-dir $files/requests > /dev/null
    [ "$side" = ours ] || find $files -type f -printf '%P\n' > names
    mapfile -t names < names
    describe new "${names[@]}"
    kubeadm certs renew all > /dev/null
    describe renewed admin.conf pki/apiserver.{crt,key} pki/etcd/peer.crt
    umount $files /var/lib/kubelet
}

supply_ca() {
    mkdir /etc/kubernetes/pki
    openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -subj "$1" -addext keyUsage=critical,keyCertSign \
        -keyout /etc/kubernetes/pki/ca.key -out /etc/kubernetes/pki/ca.crt 2> /dev/null
}

# compare ALGORITHM [CA_SUBJECT]: prints the lines that only one side has.
compare() {
    local side
    for side in upstream ours; do run_all "$@" | sort -u > "$side.txt"; done
    print_differences
}

{
    compare ECDSA-P256
    compare RSA-2048 /DC=com/DC=example/CN=corporate
} > found.txt
judge "$here/differences.txt"
echo "kubeadm's files: passed"
