#!/usr/bin/env bash
# Tests the dashboard in Chromium against a throwaway cluster on an isolated test host. Needs root.
#   browser.sh [--long] [OPTIONS OF tests/cluster.sh]     --long uses 5,000 pods instead of 60, and adds the tests of applying,
#                                                          deleting, draining, kubeadm, interrupted loading and the phone layout
# CHROMIUM names the browser. SCREENSHOTS names a directory for pictures of the pages. With PAGE_FROM_DISK=1, the page's
# files come from web/ instead of the binary.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
repo=$(cd "$here/../../.." && pwd)

export FLEET_PODS=60
if [ "${1:-}" = --long ]; then
    FLEET_PODS=5000
    export LONG=1
    shift
fi
CHROMIUM=$(command -v "${CHROMIUM:-chromium}") || { echo "install the package chromium, or set CHROMIUM" >&2; exit 1; }
export CHROMIUM
"$here/install.sh"
# Chromium aborts its requests whenever an address changes. Only the last test turns IPv6 on to provoke that.
exec "$repo/tests/cluster.sh" "$@" --addons metrics,dashboard sh -c 'sysctl -eqw net.ipv6.conf.all.disable_ipv6=1 && exec "$@"' sh \
    node --test --test-reporter=spec "$here/browser/dashboard.test.js"
