# shellcheck shell=bash disable=SC2154
# A container engine with storage of its own; sourced, not run. Expects: engine, kept, work, image.

configure_podman() {
    export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
    printf '[storage]\ndriver = "overlay"\nrunroot = "/run/containers"\ngraphroot = "%s"\n' "$kept/engine/podman" > "$CONTAINERS_STORAGE_CONF"
    # This host has no systemd, and may not raise its limits.
    cat > "$CONTAINERS_CONF" << CONFIG
[containers]
default_ulimits = ["nofile=$(ulimit -Hn):$(ulimit -Hn)", "nproc=$(ulimit -Hu | sed s/unlimited/-1/):$(ulimit -Hu | sed s/unlimited/-1/)"]
log_driver = "k8s-file"
pids_limit = 0
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
runtime = "runc"
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
CONFIG
}

start_docker() {
    export DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work/docker
    echo '{}' > "$work/daemon.json"
    dockerd --config-file "$work/daemon.json" --data-root "$kept/engine/docker" > "$work/dockerd.log" 2>&1 &
    dockerd=$!
    until_true 60 "Docker runs" docker info
}

start_engine() {
    rm -rf "$work" && mkdir -p "$work"
    export KUBECONFIG=$work/kubeconfig KIND_EXPERIMENTAL_PROVIDER=$engine
    unset {HTTP,HTTPS,NO}_PROXY {http,https,no}_proxy
    # kind mounts it, and a host with a monolithic kernel has none.
    mkdir -p /lib/modules
    # This is the isolated host's own file and address. The engines would replace a loopback resolver with public ones.
    echo 'nameserver 198.51.100.2' > /etc/resolv.conf
    if [ "$engine" = podman ]; then configure_podman; else start_docker; fi
    remove_containers
    $engine image inspect "$image" > /dev/null 2>&1 || $engine load --quiet --input "$kept"/packages/*.tar
}

stop_engine() { [ "$engine" = podman ] || { kill "$dockerd" && tail --pid "$dockerd" -f /dev/null; } || true; }

remove_containers() {
    $engine ps --all --quiet | xargs -r "$engine" kill > /dev/null 2>&1 || true
    $engine ps --all --quiet | xargs -r "$engine" rm --force --volumes > /dev/null
    $engine volume prune --force > /dev/null
}

# on NODE COMMAND...
on() { $engine exec "$@"; }

address_of() { $engine inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$1"; }
