# shellcheck shell=bash disable=SC2154,SC2034
# Keelson's unpacked programs, and a machine with an external etcd; sourced after cluster.sh, not run.
ours=/usr/local/bin/ours/kubeadm etcd=https://10.98.7.8:2379 ssl=/usr/local/bin/ssl

etcdctl() { machine etcd etcdctl --endpoints $etcd --cacert $ssl/ca.pem --cert $ssl/node.pem --key $ssl/node-key.pem "$@"; }

# certificate NAME [OPENSSL OPTION...]
certificate() {
    quietly openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" \
        -keyout "$programs/ssl/$1-key.pem" -out "$programs/ssl/$1.pem" "${@:2}"
}

start_etcd() {
    prepare_machines
    mkdir -p "$programs"/{ours,ssl}
    cp -a "$bin"/{kube*,keelson-*,cluster-dns} "$programs/ours/"
    cp "$("$repo/tests/harness/reference/fetch.sh" etcd)"/etcd{,ctl} "$programs/"
    certificate ca
    certificate node -CA "$programs/ssl/ca.pem" -CAkey "$programs/ssl/ca-key.pem" \
        -addext subjectAltName=IP:10.98.7.8 -addext basicConstraints=CA:FALSE
    new_machine etcd 8
    quietly machine etcd systemd-run etcd --data-dir /root/data --listen-client-urls $etcd --advertise-client-urls $etcd \
        --client-cert-auth --trusted-ca-file $ssl/ca.pem --cert-file $ssl/node.pem --key-file $ssl/node-key.pem
    until_true 60 "etcd runs" etcdctl endpoint health
}
