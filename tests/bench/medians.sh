# shellcheck shell=bash
# Summarizes a file whose lines are `ROUND upstream|keelson MS...`; sourced, not run. Round 0 does not count.

# median FILE SIDE: of the last column; of an even count, the lower one.
median() {
    awk -v side="$2" '$1 > 0 && $2 == side { print $NF }' "$1" | sort -n |
        awk '{ sorted[NR] = $1 } END { print sorted[int((NR + 1) / 2)] }'
}

# print_medians FILE
print_medians() {
    awk -v theirs="$(median "$1" upstream)" -v ours="$(median "$1" keelson)" \
        'BEGIN { printf "medians: upstream %d ms, Keelson %d ms; %.1f times less\n", theirs, ours, theirs / ours }'
}
