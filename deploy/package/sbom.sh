#!/usr/bin/env bash
# Prints the software bill of materials of a package in CycloneDX 1.5: the crates, the dashboard's bundles and kubectl.
#   sbom.sh CRATES_JSON VERSION ARCH [KUBECTL_VERSION]      CRATES_JSON is the output of crates.sh
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
: "${3:?usage: sbom.sh CRATES_JSON VERSION ARCH [KUBECTL_VERSION]}"

jq --arg version "$2" --arg arch "$3" --arg kubectl "${4:-}" --rawfile bundles "$repo/addons/dashboard/web/vendor/licenses.txt" '
    def component($type; $purl): {type: $type, "bom-ref": $purl, name, version, purl: $purl, licenses: [{expression: .license}]};
    def crate_purl: "pkg:cargo/" + gsub("[+]"; "%2B");
    def purl: "\(.name)@\(.version)" | crate_purl;
    ({name: "keelson", $version, license: "Apache-2.0"} | component("application"; "pkg:generic/keelson@\($version)?arch=\($arch)")) as $root
    | [
        ($bundles | split("\n")[] | capture("^== (?<name>\\S+) (?<version>\\S+) [(](?<license>.*)[)]$")
            | component("library"; "pkg:npm/\(.name | sub("^@"; "%40"))@\(.version)")),
        ({name: "kubectl", version: $kubectl, license: "Apache-2.0"} | select(.version != "")
            | component("application"; "pkg:golang/k8s.io/kubernetes@v\(.version)#cmd/kubectl"))
      ] as $others
    | {
        bomFormat: "CycloneDX",
        specVersion: "1.5",
        version: 1,
        metadata: {component: $root},
        components: (map(component("library"; purl) + {
            hashes: [{alg: "SHA-256", content: (.sha256 // empty)}],
            externalReferences: [{type: "vcs", url: (.repository // empty)}]
        }) + $others),
        dependencies: (
            [{ref: $root.purl, dependsOn: (map(select(.direct) | purl) + ($others | map(.purl)))}]
            + map({ref: purl, dependsOn: (.dependencies | map(crate_purl))}))
      }' "$1"
