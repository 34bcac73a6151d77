#!/usr/bin/env bash
# Fails if the running programs no longer serve a metric or a route that a release served.
#   tests/cluster.sh --addons all tests/tidy/served.sh [--record]
# --record prints what they serve instead, for served/VERSION.txt. Keep the lines that two recordings share.
set -euo pipefail
here=$(dirname "$(realpath "$0")") poll=5
. "$here/../system/machines/assert.sh"
. "$here/../harness/scrape.sh"
export LC_ALL=C
: "${KEELSON_DIR:?run this through tests/cluster.sh}"

routes_of() {
    printf '%s\n' /health /healthz /livez /readyz
    awk -v program="$1" '$1 == "route" && ($2 == program || $2 == "lib") { print $3 }' "$here"/releases/*.txt
}

served() {
    local program url route
    while read -r program url; do
        for route in $(routes_of "$program" | sort -u); do
            scrape "$url$route" > "$KEELSON_DIR/answer" || continue
            echo "route $program $route"
            sed -n "s/^# TYPE /metric $program /p" "$KEELSON_DIR/answer"
        done
    done < <(scrape_targets) | sort -u
}

missing() { comm -23 <(sort -u "$here"/served/*.txt) <(served); }

{
    kubectl apply -f "$here/../../deploy/sample/web.yaml"
    kubectl rollout status deployment/web --timeout=180s
} >&2
prepare_scrapes
if [ "${1:-}" = --record ]; then
    served
else
    until_true 120 "the released metrics and routes are served" equals "" missing
fi
