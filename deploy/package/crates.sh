#!/usr/bin/env bash
# Prints the third-party crates in the shipped programs as a JSON array, for licenses.sh and sbom.sh.
#   crates.sh TARGET_TRIPLE
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
triple=${1:?usage: crates.sh TARGET_TRIPLE}
. "$repo/deploy/lib/build.sh"
for program in cargo jq; do command -v $program > /dev/null || { echo "error: $program is missing" >&2; exit 1; }; done
cd "$repo"

# `cargo metadata` resolves features for the tests too, so `cargo tree` decides which crates are shipped.
shipped=$(cargo tree --locked --target "$triple" --edges normal --prefix none --format '{p}' "${shipped_packages[@]/#/--package=}" |
    awk 'NF { print $1 "@" substr($2, 2) }' | sort -u)
checksums=$(awk -F'"' '/^name = / { name = $2 } /^version = / { version = $2 } /^checksum = / { print name "@" version, $2 }' Cargo.lock)

cargo metadata --locked --format-version 1 --filter-platform "$triple" |
    jq --rawfile shipped <(echo "$shipped") --rawfile checksums <(echo "$checksums") '
    def lines: split("\n")[] | select(. != "");
    def key: "\(.name)@\(.version)";
    INDEX($shipped | lines; .) as $shipped
    | INDEX($checksums | lines | split(" "); .[0]) as $checksums
    | INDEX(.resolve.nodes[]; .id) as $nodes
    | [.packages[] | select($shipped[key])] as $packages
    | INDEX($packages[] | select(.source); .id) as $crates
    | def dependencies: $nodes[.id].deps[] | select(any(.dep_kinds[]; .kind == null)) | $crates[.pkg] // empty | key;
      INDEX($packages[] | select(.source | not) | dependencies; .) as $direct
    | [$crates[] | {
        name, version, authors, repository,
        # Older manifests separate alternatives with a slash.
        license: (.license // error("\(key) states no licence") | gsub(" */ *"; " OR ")),
        directory: (.manifest_path | rtrimstr("/Cargo.toml")),
        sha256: $checksums[key][1],
        direct: ($direct[key] != null),
        dependencies: ([dependencies] | unique)
      }]
    | sort_by(.name, .version)'
