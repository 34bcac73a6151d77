# shellcheck shell=bash disable=SC2154
# The table of results in tests/results.tsv; sourced, not run. Expects: logs and table.sh.
# A row's code is a hash of the files that its suite depends on, as they were in the working tree when the run began.

results=tests/results.tsv
# The estimate for a suite that has never passed and has none in tests/suites.tsv.
minutes_default=20

# Notes the working tree in an index of its own, so that edits during a run do not count as tested.
note_sources() {
    commit=$(git rev-parse --short=8 HEAD)
    cp -p "$(git rev-parse --git-path index)" "$1"
    GIT_INDEX_FILE=$1 git add --all
    noted_index=$1
}

# code_of SUITE: also covers the cells that say how the suite runs. A long suite's pass outlasts changes to other rows.
code_of() {
    local column paths
    {
        for column in needs command options; do cell $column "$1"; done
        sources_of "$1" | while read -ra paths; do
            GIT_INDEX_FILE=$noted_index git ls-files --stage -- "${paths[@]}" ":!$results"
        done
    } | sha256sum | cut -c 1-12
}

row_of() { [ ! -e $results ] || awk -v suite="$1" '$1 == suite' $results; }

# repeats_seed SUITE: whether this is a long suite that has had a row with this run's seed, at any commit.
repeats_seed() {
    [ "$(cell tier "$1")" = long ] &&
        { row_of "$1" && git log --patch --format= -- $results | sed -n 's/^+//p'; } |
        awk -v suite="$1" -v seed="$KEELSON_SEED" '$1 == suite && $5 == seed { found = 1 } END { exit !found }'
}

# record SUITE passed|failed SECONDS: replaces the suite's row. A pass does not replace a failure of the same code, and
# a long suite's pass needs a fresh seed.
record() (
    flock 9
    local code result before
    code=$(code_of "$1")
    read -r _ result before _ <<< "$(row_of "$1")"
    if [ "$2 $result $before" = "passed failed $code" ]; then
        echo "$1 stays failed in $results, because its code has not changed since it failed" >> "$logs/notes"
        return
    fi
    if [ "$2" = passed ] && repeats_seed "$1"; then
        echo "$1 is not recorded, because it has run with seed $KEELSON_SEED before" >> "$logs/notes"
        return
    fi
    {
        printf '%s\t' suite result code commit seed seconds && echo date
        {
            printf '%s\t' "$1" "$2" "$code" "$commit" "${KEELSON_SEED:--}" "$3" && date --utc +%F
            [ ! -e $results ] || awk -v suite="$1" 'NR == FNR { known[$1]; next } $1 in known && $1 != suite' <(list && printf '%s\n' build test-build) $results
        } | LC_ALL=C sort
    } > "$logs/results.tsv"
    cp "$logs/results.tsv" $results.new
    mv $results.new $results
) 9> "$(git rev-parse --git-path results.lock)"

# states [COMMIT]: prints each suite with its state, its age in commits and its expected seconds. A long suite that has
# passed at COMMIT or later is not stale. A suite is `changed` if it has failed on other code than today's.
states() {
    local name tier minutes result code at seconds age state
    list | while read -r name tier _; do
        minutes=$(cell minutes "$name")
        read -r _ result code at _ seconds _ <<< "$(row_of "$name")"
        [ "$result" = passed ] || seconds=$((60 * ${minutes/-/$minutes_default}))
        age=$(git rev-list --count "${at:-HEAD}..HEAD" 2> /dev/null) || age=$(git rev-list --count HEAD)
        if [ -z "$result" ]; then
            state=never
        elif [ "$code" = "$(code_of "$name")" ]; then
            state=$result
        elif [ "$result" = failed ]; then
            state=changed
        elif [[ $tier = long && $# = 1 ]] && git merge-base --is-ancestor "$1" "$at" 2> /dev/null; then
            state=passed
        else
            state=stale
        fi
        echo "$name $state $age $seconds"
    done
}

# show_status [COMMIT]: fails unless every suite has passed.
show_status() {
    states "$@" | awk -v table=$results '
        BEGIN { while ((getline < table) > 0) ran[$1] = "at " $4 " on " $7 ($5 == "-" ? "" : ", seed " $5) ", " $6 " s" }
        { state = $2 == "never" ? "never run" : $2 == "changed" ? "failed" : $2; count[state]++; detail = ran[$1] }
        $2 == "changed" { detail = detail "; its code has changed since" }
        $2 == "stale" { detail = "passed " detail "; commits since: " $3 }
        { line = sprintf("%-20s %-9s %s", $1, state, detail); sub(/ +$/, "", line); print line }
        END {
            printf "%d passed, %d failed, %d stale, %d never run\n", count["passed"], count["failed"], count["stale"], count["never run"]
            exit count["passed"] != NR
        }'
}

# needed [COMMIT]: the suites whose run can improve the table, with their expected seconds. Earlier failures come first,
# then suites that never ran, then the oldest passes; among equals, the shortest.
needed() {
    states "$@" | awk 'BEGIN { rank["changed"] = 1; rank["never"] = 2; rank["stale"] = 3 } $2 in rank { print rank[$2], $3, $4, $1 }' |
        sort -k1,1n -k2,2nr -k3,3n | awk '{ print $4, $3 }'
}
