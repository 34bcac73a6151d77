#!/usr/bin/env bash
# Ansible runs the manual's playbook twice, over SSH, and then starts kubeadm's commands on all nodes at once.
#   ansible.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
ansible=$("$repo/tests/harness/reference/fetch.sh" programs)
base=$state/base-ansible play=$work/play nodes=(c1 c2 c3 w1)
export KEELSON_BASE_PACKAGES=openssh-server,python3,python3-apt

# block LANGUAGE: the page's only code block in that language, with the machines' addresses.
block() { sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/{/^\`\`\`/d; s/192\.0\.2\./10.98.7./; p}" "$repo/docs/tasks/automate.md"; }

# drive PROGRAM ARGUMENT...: runs one of Ansible's programs, which need blocking input and output.
drive() {
    outside env -C "$play" LC_ALL=C.UTF-8 ANSIBLE_HOME="$play/home" ANSIBLE_PIPELINING=true \
        ANSIBLE_SSH_ARGS='-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null' \
        "$ansible/$1" -i inventory.ini -u root --private-key key "${@:2}" < /dev/null 2>&1 | cat
}
playbook() { drive ansible-playbook -e @secrets.yaml cluster.yaml; }
at_once() { drive ansible "$1" -m command -a "$2"; }
processes() { local name; for name in "${nodes[@]}"; do machine "$name" systemctl show -P MainPID kube-store kubelet keelson-agent; done; }

blank_machines() {
    local name number=0
    prepare deb
    mkdir "$play"
    mv "$programs"/packages/*.deb "$play/keelson.deb"
    block ini > "$play/inventory.ini"
    block yaml > "$play/cluster.yaml"
    printf 'token: "%s"\ncertificate_key: "%s"\n' $token "$key" > "$play/secrets.yaml"
    ssh-keygen -q -t ed25519 -N '' -f "$play/key"
    for name in "${nodes[@]}"; do
        machine_create "$name" $((++number))
        install -D -m 600 "$play/key.pub" "$work/$name/root/.ssh/authorized_keys"
        echo 'UsePAM no' > "$work/$name/etc/ssh/sshd_config.d/test.conf"
        machine_boot "$name"
        # The package links kubectl there.
        machine "$name" umount /usr/local/bin
        import_image "$name" web
    done
    until_true 60 "Ansible reaches all machines" drive ansible all -m ping
}

first_run_builds_the_cluster() {
    timed "the first run" playbook
    use_admin_of c1
    equals 3 voters c1
    equals "" machine c3 kubectl get nodes -o 'jsonpath={.items[*].spec.taints}'
    deploy_application
    new_pod_works
}

second_run_changes_nothing() {
    processes > "$work/before"
    quietly playbook
    equals 4 grep -cE 'changed=0 +unreachable=0 +failed=0' "$work/output"
    quietly at_once all 'kubeadm upgrade node'
    equals 4 grep -cF '[upgrade] unchanged' "$work/output"
    shows '[upgrade] unchanged' machine c3 kubeadm upgrade apply --yes
    shows '[rollout] unchanged' machine c2 kubeadm upgrade cluster --yes
    fails_with 'already a node (control node c1)' machine c1 kubeadm init
    fails_with 'already a node (worker w1)' join w1 10.98.7.1
    fails_with 'cluster.local -> other.test' machine c1 kubeadm init --ensure --service-dns-domain other.test
    same "no component was restarted" "$work/before" <(processes)
}

# When each store member was last down, as "FROM TO" in microseconds of the clock that all machines share.
outages() {
    local name
    for name in c1 c2 c3; do
        machine "$name" systemctl show kube-store -p ActiveExitTimestampMonotonic -p ActiveEnterTimestampMonotonic |
            sort -r | cut -d= -f2 | xargs
    done
}
# The outages that never happened, or began before the previous one had ended.
overlaps() { outages | sort -n | awk '$1 == 0 || $1 < end { print } { end = $2 }'; }

parallel_upgrades_take_turns() {
    local name
    for name in c1 c2 c3; do
        echo 'spec: {containers: [{name: etcd, env: [{name: A, value: b}]}]}' | install -D /dev/stdin "$work/$name/root/patches/etcd.yaml"
    done
    start_load w1
    quietly at_once control 'kubeadm upgrade node --patches /root/patches'
    grep -qF '[quorum] Waiting' "$work/output"
    equals "" overlaps
    quietly at_once control 'kubeadm certs renew all'
    end_load
    healthy c1
}

failed_maintenance_is_abandoned() {
    printf '#!/bin/sh\nexit 1\n' > "$work/c1/root/hook"
    fails_with 'maintain --abandon' machine c1 kubeadm maintain --yes --node w1 --hook /root/hook
    until_true 120 "the status says how to give up" shows 'maintain --abandon' machine c1 kubeadm status
    shows 'Released w1' machine c1 kubeadm maintain --abandon
    equals "" k get node w1 -o 'jsonpath={.spec.unschedulable}'
    until_true 120 "the notices are gone" omits 'has not finished|rollout failed' machine c1 kubeadm status
}

parallel_resets_succeed() { quietly at_once all 'kubeadm reset --force'; }

run_steps blank_machines first_run_builds_the_cluster second_run_changes_nothing parallel_upgrades_take_turns \
    failed_maintenance_is_abandoned parallel_resets_succeed
