#!/usr/bin/env bash
# Encrypted backups in SeaweedFS, over HTTPS: retention, the age program, failures in the status, a rehearsal and a
# refused restore beside the running cluster, and a restore on a blank machine.
#   offsite.sh [BIN_DIR]      programs from BIN_DIR (default target/release)
. "$(dirname "$(realpath "$0")")/cluster.sh"
age=$("$repo/tests/harness/reference/fetch.sh" age)/age
weed=$("$repo/tests/harness/reference/fetch.sh" seaweedfs)/weed
# The operator's files, and where machines see them.
files=$programs/files shared=/usr/local/bin/files
server=10.98.7.8 secret=s3-secret-marker

# filer PATH [CURL OPTION...]: SeaweedFS's own view of the buckets.
filer() { outside curl --noproxy '*' -fsS --max-time 10 "http://$server:8888/buckets/$1" "${@:2}"; }
stored() { machine old kubeadm backup-target list -o json | jq -r --arg reason "$1" '.[] | select(.reason == $reason).name'; }
restore() { machine new kubeadm restore --target $shared/target.yaml "$@"; }
# Only the machines resolve the cluster's name.
use_admin_at() { sed "s|//api.test:|//$2:|" "$work/$1/etc/kubernetes/admin.conf" > "$work/admin.conf"; }

start_bucket() {
    prepare_machines
    mkdir -p "$files"
    add_programs "$bin" "$programs"
    cp -L "$weed" "$programs/"
    quietly openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 -keyout "$files/s3.key" \
        -out "$files/s3.crt" -addext "subjectAltName=IP:$server" -addext basicConstraints=CA:FALSE
    jq -n --arg secret $secret '{identities: [{name: "test", actions: ["Read", "Write", "List"],
        credentials: [{accessKey: "test", secretKey: $secret}]}]}' > "$files/s3.json"
    new_machine s3 8
    quietly machine s3 systemd-run --unit weed weed server -dir /root -ip $server -master.telemetry=false \
        -master.volumeSizeLimitMB 64 -volume.max 20 -s3 -s3.config $shared/s3.json -s3.cert.file $shared/s3.crt -s3.key.file $shared/s3.key
    quietly "$age-keygen" -o "$files/key"
    quietly "$age-keygen" -o "$files/other-key"
    cat > "$files/target.yaml" << END
apiVersion: kubeadm.keelson.io/v1alpha1
kind: BackupTarget
recipients: [$("$age-keygen" -y "$files/key")]
endpoint: https://$server:8333
bucket: backups
prefix: test
accessKeyID: test
secretAccessKey: $secret
keep: 2
ca: |
$(sed 's/^/  /' "$files/s3.crt")
END
}

init_cluster() {
    new_machine old 1
    echo '{apiVersion: kubeadm.keelson.io/v1alpha1, kind: KeelsonConfiguration, backup: {interval: 5s}}' > "$files/init.yaml"
    echo '10.98.7.1 api.test' >> "$work/old/etc/hosts"
    quietly machine old kubeadm init --config $shared/init.yaml --addons none --control-plane-endpoint api.test
    use_admin_at old 10.98.7.1
    quietly k create secret generic marker --from-literal value=abc
    until_true 120 "the bucket exists" filer backups/ -X POST
    until_true 120 "it accepts objects" machine old kubeadm backup-target set --dry-run $shared/target.yaml
}

has_scheduled() { [ -n "$(stored scheduled)" ]; }
has_two_without() { local names; names=$(stored scheduled) && [[ $names != *"$1"* && $(wc -l <<< "$names") = 2 ]]; }

backups_are_uploaded_and_pruned() {
    quietly machine old kubeadm backup-target set $shared/target.yaml
    shows 'Uploaded and verified' machine old kubeadm backup --upload
    until_true 60 "a scheduled backup is uploaded" has_scheduled
    until_true 90 "two newer ones replace it" has_two_without "$(stored scheduled | sed -n 1p)"
}

age_program_agrees() {
    filer "backups/test/$(stored manual)" | "$age" -d -i "$files/key" | gunzip | cmp - "$work"/old/var/backups/keelson/*_manual.tar
    quietly machine old kubeadm backup --recipient "$("$age-keygen" -y "$files/other-key")" /root/local.age
    "$age" -d -i "$files/other-key" "$work/old/root/local.age" | gunzip | "$age" -e -i "$files/key" > "$files/foreign.age"
    shows Verified machine old kubeadm restore --dry-run --identity $shared/key $shared/foreign.age
}

# upload_fails_with TEXT: the command says so, and so does the status through the API.
upload_fails_with() {
    fails_with "$1" machine old kubeadm backup --upload
    until_true 90 "the status shows '$1'" fails_with "$1" machine old kubeadm status --kubeconfig /etc/kubernetes/admin.conf
}

# reset_connections [MATCH]
reset_connections() {
    machine s3 nft "flush ruleset; add table ip test; add chain ip test in { type filter hook input priority 0; };
        add rule ip test in tcp dport 8333 ${1:-} reject with tcp reset"
}

failures_show_in_the_status() {
    sed "s/$secret/wrong/" "$files/target.yaml" > "$files/wrong.yaml"
    fails_with 'check accessKeyID' machine old kubeadm backup-target set $shared/wrong.yaml
    quietly machine old kubeadm backup-target set --no-check $shared/wrong.yaml
    upload_fails_with 'check accessKeyID'
    quietly machine old kubeadm backup-target set $shared/target.yaml
    reset_connections 'ct original bytes > 10000'
    upload_fails_with '.tar.gz.age: no response from'
    reset_connections
    upload_fails_with 'Connection refused'
    machine s3 nft flush ruleset
    healthy old
    equals 1 wc -l <<< "$(stored manual)"
}

secret_stays_private() {
    quietly machine old kubeadm diagnose /root/bundle.tar.gz
    { gunzip < "$work/old/root/bundle.tar.gz"; machine old kubeadm backup-target show; k get configmaps -A -o yaml; } > "$work/public"
    grep -aq 'failed to upload' "$work/public"
    absent grep -q -e $secret -e X-Amz "$work/public"
}

rehearsal_changes_nothing() {
    local name rehearse=(kubeadm restore --rehearse)
    new_machine new 2
    echo '10.98.7.1 api.test' >> "$work/new/etc/hosts"
    inventory new > "$work/new.before"
    quietly machine old kubeadm backup /root/whole.tar
    cp "$work/old/root/whole.tar" "$files/"
    edit_backup "$files"/{whole,keyless}.tar 'del(.keys["encryption.yaml"])'
    edit_backup "$files"/{whole,misspelt}.tar '.settings.cluster.config.apiServer.extraArgs += [{name: "event-tll", value: "4h"}]'
    machine old nft 'add table ip test; add chain ip test in { type filter hook input priority 0; }; add rule ip test in ip saddr 10.98.7.2 ip daddr 10.98.7.1 counter'
    for name in new old; do
        timed "a rehearsal on $name" machine $name "${rehearse[@]}" $shared/whole.tar
        grep -qF 'The backup would start' "$work/output"
        grep -qE '^nodes +1$' "$work/output"
        equals '' machine $name find /var/lib -maxdepth 1 -name '.kubeadm*'
    done
    fails_with 'failed its rehearsal' machine new "${rehearse[@]}" $shared/keyless.tar
    fails_with event-tll machine new "${rehearse[@]}" $shared/misspelt.tar
    shows 'packets 0 ' machine old nft list table ip test
    machine old nft delete table ip test
    shows 'The backup would start' restore --rehearse latest --identity $shared/key
    unchanged new "rehearsals changed nothing"
    healthy old
}

restore_is_refused_beside_the_cluster() {
    local spare=(machine new kubeadm restore "$shared/whole.tar")
    fails_with 'answers at api.test:6443' "${spare[@]}" --ignore-preflight-errors all
    fails_with 'answers at 10.98.7.1:6443' "${spare[@]}" --control-plane-endpoint 10.98.7.2
    fails_with 'would register there' "${spare[@]}" --ignore-preflight-errors LiveCluster,LiveStore
    machine old systemctl stop keelson-agent kube-apiserver
    fails_with '[ERROR LiveStore]' "${spare[@]}"
    machine old systemctl start kube-apiserver keelson-agent
    unchanged new "refused restores changed nothing"
    healthy old
    equals node/old k get nodes -o name
}

blank_machine_is_restored() {
    filer "backups/test/$(stored manual)" -o "$work/cut"
    truncate -s -100 "$work/cut"
    quietly filer backups/test/cut -F "file=@$work/cut"
    machine_off old
    sed -i 's/^10.98.7.1 api/10.98.7.2 api/' "$work/new/etc/hosts"
    shows _scheduled machine new kubeadm backup-target list --target $shared/target.yaml
    fails_with 'encrypted for another key' restore latest --identity $shared/other-key
    fails_with 'damaged or incomplete' restore cut --identity $shared/key
    fails_with NoSuchKey restore missing --identity $shared/key
    unchanged new "failed restores changed nothing"
    timed restore restore latest --identity $shared/key
    use_admin_at new 10.98.7.2
    equals YWJj k get secret marker -o jsonpath='{.data.value}'
    quietly k delete node old
    until_true 90 "the restored node uploads its backups" shows new_ machine new kubeadm backup-target list
    quietly machine new kubeadm backup-target clear
    fails_with 'no backup target' machine new kubeadm backup --upload
    healthy new
}

run_steps start_bucket init_cluster backups_are_uploaded_and_pruned age_program_agrees failures_show_in_the_status \
    secret_stays_private rehearsal_changes_nothing restore_is_refused_beside_the_cluster blank_machine_is_restored
