#!/usr/bin/env bash
# Builds the manual with mdBook, and fails on an unlisted page or a broken link or anchor.
#   build.sh [OUT_DIR]      default target/book; MDBOOK names another mdbook program
# docs/README.md is the table of contents. The book keeps the repository's layout, so the same relative links work in both.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
repo=$(realpath "$here/../..")
out=$(realpath -m "${1:-${CARGO_TARGET_DIR:-$repo/target}/book}")
mdbook=${MDBOOK:-$("$repo/tests/harness/reference/fetch.sh" mdbook)/mdbook}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$repo"

# fail_if_any PROBLEM LINES
fail_if_any() { [ -z "$2" ] || { printf '%s:\n%s\n' "$1" "$2" >&2; exit 1; }; }

# links PAGE: the files that a page links to, as it writes them.
links() { { grep -oP '\]\(\K[^):#]+(?=[)#])' "$1" || true; } | sort -u; }

write_summary() {
    sed -E '1d; s/^## /# /; s|\]\(|](docs/|; s|docs/\.\./||; s|^\[.*|&\n[Contents](docs/README.md)|' docs/README.md > "$work/src/SUMMARY.md"
    links "$work/src/SUMMARY.md" > "$work/chapters"
    fail_if_any "pages that docs/README.md does not list" "$(find docs -name '*.md' | sort | comm -23 - "$work/chapters")"
}

# stage_page PAGE. A linked source file or directory is published as text, which browsers display.
stage_page() {
    local link target
    install -D -m 644 "$1" "$work/src/$1"
    while read -r link; do
        target=$(realpath -ms --relative-to=. "$(dirname "$1")/$link")
        [ -e "$target" ] || fail_if_any "missing file" "$1: $link"
        ! grep -qxF "$target" "$work/chapters" || continue
        mkdir -p "$work/src/$(dirname "$target")"
        if [[ $target = *.png || $target = *.svg ]]; then
            cp "$target" "$work/src/$target"
            continue
        fi
        # The byte order mark tells browsers the encoding.
        { printf '\xef\xbb\xbf'; if [ -d "$target" ]; then ls -p "$target"; else cat "$target"; fi; } > "$work/src/${target%.md}.txt"
        sed -Ei "s|\]\(${link//./\\.}(#[^)]*)?\)|](${link%.md}.txt)|g" "$work/src/$1"
    done < <(links "$1")
}

# Prints each link in the built pages whose file or anchor does not exist.
broken_links() {
    cd "$out"
    {
        find . -type f -printf '%P\tfile\t\n'
        grep -roE --include='*.html' --exclude=404.html ' (id|href|src)="[^":]+"' | sed -E 's/: (id|href|src)="/\t\1\t/; s/"$//'
    } | awk -F '\t' '
        $2 == "file" { exists[$1]; next }
        $2 == "id" { exists[$1 "#" $3]; next }
        {
            target = $1
            if ($3 !~ /^#/) sub(/[^\/]*$/, "", target)
            target = target $3
            while (sub(/[^\/.][^\/]*\/\.\.\//, "", target)) continue
            wanted[$1 ": " $3] = target
        }
        END { for (link in wanted) if (!(wanted[link] in exists)) print link }' | sort
}

mkdir "$work/src"
cp "$here"/{book.toml,tables.css} "$work/"
write_summary
while read -r page; do stage_page "$page"; done < "$work/chapters"
# mdBook empties its output directory.
[ ! -d "$out" ] || [ -z "$(ls -A "$out")" ] || [ -e "$out/toc.html" ] || fail_if_any "not a book, so not overwritten" "$out"
MDBOOK_LOG=warn "$mdbook" build "$work" --dest-dir "$out" 2> "$work/log" || { cat "$work/log" >&2; exit 1; }
fail_if_any "warnings of mdBook" "$(< "$work/log")"
fail_if_any "broken links" "$(broken_links)"
echo "$out/index.html"
