#!/usr/bin/env bash
# Prints what must level off in run.sh's cluster: on each line a name and a number.
set -euo pipefail
. "$(dirname "$(realpath "$0")")/../../harness/scrape.sh"

# count NAME COMMAND...: the lines of its output.
count() {
    printf '%s ' "$1"
    "${@:2}" | wc -l
}

# Entries may vanish during the walk.
entries() { find "$@" 2> /dev/null || [ -d "$1" ]; }

cd "$KEELSON_DIR"
for file in run/*.pid; do
    program=$(basename "$file" .pid) process=/proc/$(< "$file")
    awk -v program="$program" '$1 == "RssAnon:" { print program, "anonymous KiB", $2 }' "$process/status"
    count "$program descriptors" entries "$process/fd" -mindepth 1
done
scrape_targets | while read -r program url; do
    scrape "$url/metrics" | awk -v program="$program" '!/^#/ { series++ } $1 == "keelson_tasks" { tasks = $2 }
        END { print program, "series", series; print program, "tasks", tasks }'
done
# The programs' logs and the backups are limited by size and by age, which a replay does not reach.
for dir in */; do
    [[ $dir = @(log|backups)/ ]] || count "files in $dir" entries "$dir" -xdev
done
count 'files in /run' entries /run -xdev
count "pods' log files" entries /var/log log/*/ -xdev
count cgroups entries /sys/fs/cgroup -type d
count mounts cat /proc/self/mountinfo
count links ip -oneline link
count routes ip route show table all
count 'nftables lines' nft list ruleset
