#!/usr/bin/env bash
# Prints the licence and notice files of the crates, and of the C code that they bundle. Identical texts appear once.
#   licenses.sh CRATES_JSON      the output of crates.sh
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
crates=$(jq -r '.[] | [.directory, "\(.name) \(.version)", .license, (.authors | join(", "))] | @tsv' "${1:?usage: licenses.sh CRATES_JSON}")
mapfile -t directories < <(cut -f1 <<< "$crates")
files=$(find "${directories[@]}" \( -name .github -o -name tests \) -prune -o -type f ! -name '*.rs' \
    \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'copyright*' -o -iname 'notice*' -o -ipath '*/licenses/*' \) -print |
    LC_ALL=C sort | xargs -d '\n' sha256sum)

cat << 'END'
Third-party software in Keelson

The programs contain the crates below, and Rust's standard library (MIT OR Apache-2.0). The dashboard's bundles are in
dashboard-licenses.txt. kubectl is the Kubernetes project's (Apache-2.0). The program in the pause image is linked
statically with the GNU C Library (LGPL-2.1-or-later); its source is deploy/images/pause.c in Keelson's source tree.
END

awk -F'\t' -v apache="$here/../../LICENSE" -v mit="$here/MIT.txt" '
    function add(id, file, user) {
        if (!(id in path)) { path[id] = file; order[++texts] = id }
        users[id] = users[id] user "\n"
    }
    NR == FNR { directory[++count] = $1; title[$1] = $2 " (" $3 ")"; license[$1] = $3; authors[$1] = $4; next }
    {
        file = crate = substr($0, 67)
        while (!(crate in title) && sub("/[^/]*$", "", crate)) {}
        add(substr($0, 1, 64), file, title[crate] ": " substr(file, length(crate) + 2))
        has_text[crate] = 1
    }
    END {
        for (i = 1; i <= count; i++) {
            crate = directory[i]
            if (crate in has_text) continue
            user = title[crate] ": the standard text, as the crate has no licence file"
            if (authors[crate] != "") user = user "; by " authors[crate]
            if (license[crate] ~ /(^| OR )Apache-2.0($| OR )/ && license[crate] !~ /AND/) add("apache", apache, user)
            else if (license[crate] == "MIT") add("mit", mit, user)
            else { print "error: no licence text for " title[crate] > "/dev/stderr"; exit 1 }
        }
        for (i = 1; i <= texts; i++) {
            printf "\n%s\n%s\n", "================================================================================", users[order[i]]
            while ((getline line < path[order[i]]) > 0) print line
            close(path[order[i]])
        }
    }' <(echo "$crates") - <<< "$files"
