# shellcheck shell=bash disable=SC2154
# The operator's holds, and the check that no later step undoes one; sourced, not run.

# disable_unit NAME UNIT. Some kinds of cluster do not have it.
disable_unit() {
    [ -e "$work/$1/etc/systemd/system/$2.service" ] || return 0
    quietly machine "$1" systemctl disable --now "$2"
    echo "$2" >> "$work/$1.disabled"
}

# hold NAME AUTOMATISM
hold() {
    install -D -m 644 /dev/null "$work/$1/$conf/holds/$2"
    echo "$2" >> "$work/$1.held"
}

hold_unit() {
    hold "$1" "$2"
    disable_unit "$1" "$2"
}

forget_disabled_units() { rm -f "$work/$1.disabled"; }

# save_holds NAME whole|without-files: a backup has both kinds as holds.
save_holds() {
    touch "$work/$1".{held,disabled}
    if [ "$2" = whole ]; then cat "$work/$1".{held,disabled}; fi > "$work/holds.saved"
}

expect_saved_holds() { cat "$work/holds.saved" >> "$work/$1.held"; }

check_holds() {
    local unit units=()
    [ ! -e "$work/$1.held" ] || mapfile -t units < "$work/$1.held"
    for unit in "${units[@]}"; do test -e "$work/$1/$conf/holds/$unit"; done
    [ ! -e "$work/$1.disabled" ] || mapfile -t -O "${#units[@]}" units < "$work/$1.disabled"
    for unit in "${units[@]}"; do
        equals "" find "$work/$1/etc/systemd/system" -type l -name "$unit.service"
    done
}
