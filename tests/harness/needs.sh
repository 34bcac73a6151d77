# shellcheck shell=bash
# What each suite in tests/README.md needs built, fetched and installed, and which files its result depends on; sourced, not run.

# The executables that a suite needs beside the shipped ones.
tools_of() {
    case $1 in
        campaign | campaign-long) echo keelson-campaign ;;
        kubelet | kubelet-*) echo keelson-node-differential ;;
        controllers | controllers-*) echo keelson-controller-differential ;;
        api-long) echo keelson-differential ;;
        certificate-requests | churn) echo "$1" ;;
        node-checks | node-checks-upstream | selinux) echo csi-driver device-driver ;;
        node-trees) echo csi-driver ;;
        upgrade | upgrade-older) echo bench false-worker ;;
        endurance | simulated-worker) echo bench ;;
    esac
}

# Cargo's options for the test programs that a suite runs. Cargo cannot name one package's unit tests without -p.
tests_of() {
    case $1 in
        unit) echo --lib --test=tidy ;;
        integration) echo --tests ;;
        kubeadm-simulation | combinations | histories) echo --lib ;;
        store-faults | store-settings) echo --lib --test=store_processes ;;
        store-transcripts) echo --test=store ;;
        fuzz-store) echo --test=store_processes ;;
        policies | wireguard) echo --test=network ;;
        scenarios | faults | addons | old-etcd | prometheus | logs | opensearch | programs | node-containerd2 | swaps) echo --test=scenarios ;;
    esac
}

# Programs of reference/fetch.sh, beside those that every cluster gets.
references_of() {
    case $1 in
        acme) echo pebble ;;
        adopt | adopt-* | file-access) echo coredns ;;
        ansible) echo programs ;;
        node-containerd2 | setups) echo containerd ;;
        kind | kind-vm) echo kind ;;
        offsite) echo age seaweedfs ;;
        programs) echo postgresql programs prometheus-full ;;
        opensearch | upgrade | upgrade-older) [ -n "${OPENSEARCH:-}" ] || echo opensearch ;;
    esac
}

# Debian packages, beside those of install.sh.
packages_of() {
    case $1 in
        acme) echo wrk ;;
        adopt-ipvs) echo ipset ;;
        ansible) echo openssh-client ;;
        download) echo apt-utils createrepo-c gnupg gpgv rpm ;;
        hosts) echo rpm ;;
        kind) echo aardvark-dns iptables netavark podman ;;
        programs) echo libicu72 libpq5 libxml2 libxslt1.1 ;;
        release-site) echo apt-utils createrepo-c dnf gnupg gpgv rpm ;;
        wireguard | wireguard-throughput) echo iperf3 wireguard-tools ;;
    esac
}

# Prints lines of git pathspecs. A build or a suite of CI depends on every file, and a long suite on the product and its own tests.
sources_of() {
    local own
    case $(list | awk -v suite="$1" '$1 == suite { print $2 }')/$1 in
        quick/* | ci/* | /*) echo . && return ;;
        */api-long | */kubelet-* | */controllers-* | */gateway* | */nginx-long | */streams) own='tests/differential tests/bench' ;;
        */semver | */served) own=tests/tidy ;;
        */store-* | */fuzz-store) own=tests/store ;;
        */faults | */old-etcd | */prometheus | */logs | */opensearch | */acme | */programs) own='tests/scenarios tests/system/machines/assert.sh' ;;
        */swaps) own='tests/scenarios tests/differential/swaps.sh' ;;
        */node-containerd2) own='tests/scenarios tests/system' ;;
        */dashboard* | */fuzz-apiserver | */kubeadm-simulation | */combinations | */certificate-requests) own= ;;
        */endurance | */simulated-worker) own='tests/system tests/bench' ;;
        # These run commands or read tables of the manual.
        */upgrade | */upgrade-older) own='tests/system tests/bench docs' ;;
        */ansible | */cgroup-v2 | */examples | */hosts | */first-steps-vm | */guestbook | */revocation) own='tests/system docs README.md' ;;
        *) own=tests/system ;;
    esac
    echo ':!tests :!docs :!*.md :!.github :!.ci'
    echo "tests/harness tests/fixtures tests/cluster.sh $own"
}
