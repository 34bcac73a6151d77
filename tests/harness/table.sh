# shellcheck shell=bash
# Reads tests/suites.tsv, whose columns tests/README.md explains; sourced, not run. Expects: the function refuse.

# The table is read once, so that an edit during a run changes nothing. A damaged row could pass without testing anything.
table=$(awk -F '\t' '
    NR == 1 { next }
    NF != 8 || /(^|\t) *(\t|$)/ || $2 !~ /^(quick|ci|long)$/ || $3 !~ /^([1-9][0-9]*|-)$/ || seen[$1]++ ||
    $4 ", " !~ /^((-|build|cluster|machines|qemu|optimized|CRDs|micromamba), )+$/ ||
    $7 " " !~ /^((-|alone|no-programs|release|earlier:(previous|older|previous_minor)|(alias|apt|bin|fetch|test):[^ ]+) )+$/ { print NR; exit 1 }
    { rows = rows $0 "\n" }
    END { printf "%s", rows }' tests/suites.tsv) || refuse "line ${table%%$'\n'*} of tests/suites.tsv is invalid (see tests/README.md)"
declare -rA columns=([tier]=2 [minutes]=3 [needs]=4 [command]=6 [options]=7 [sources]=8)

# list [NAME]: the name, tier and needs of every suite, or of those with this name, tier or alias.
list() {
    awk -F '\t' -v all=$(($# == 0)) -v name="${1:-}" '
        all || $1 == name || $2 == name || index(" " $7 " ", " alias:" name " ") { printf "%-20s %-6s %s\n", $1, $2, $4 }' <<< "$table"
}

# cell COLUMN SUITE...: a line for each of these suites.
cell() { awk -F '\t' -v column="${columns[$1]}" -v suites=" ${*:2} " 'index(suites, " " $1 " ") { print $column }' <<< "$table"; }

# options KIND SUITE...: the distinct values of these suites' options KIND:VALUE.
options() { cell options "${@:2}" | tr ' ' '\n' | sed -n "s/^$1://p" | sort -u; }

# has_option OPTION SUITE...: whether one of these suites has it.
has_option() { cell options "${@:2}" | tr ' ' '\n' | grep -xF -- "$1" > /dev/null; }

# Prints lines of git pathspecs. A build or a suite of CI depends on every file, and a long suite on the product and its own tests.
sources_of() {
    [ "$(cell tier "$1")" = long ] || { echo . && return; }
    echo ':!tests :!docs :!*.md :!.github :!.ci'
    echo "tests/harness tests/fixtures tests/cluster.sh $(cell sources "$1" | sed 's/^-$//')"
}
