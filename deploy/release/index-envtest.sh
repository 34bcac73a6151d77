#!/usr/bin/env bash
# A step of publish.sh: writes the indexes for `setup-envtest --index`, which knows only Kubernetes' version numbers.
# envtest/VERSION.yaml lists one release, and envtest/index.yaml the newest release for each Kubernetes version.
shopt -s nullglob
. "$(dirname "$0")/site.sh"
indexes=$work/envtest

# Prints Keelson's version, Kubernetes' version, the architecture, the hash and the address of each archive, oldest first.
list_archives() {
    local path version arch kubernetes
    published 'keelson-envtest-*.tar.gz' | while read -r path; do
        IFS=/ read -r _ version arch _ <<< "$path"
        kubernetes=$(tar -xOf "$site/$path" --occurrence=1 envtest/VERSION | awk '$1 == "kubernetes" { print $2 }')
        [[ $kubernetes =~ ^v[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "$path names no Kubernetes version"
        echo "$version $kubernetes $arch $(sha512sum < "$site/$path" | cut -d' ' -f1) $url/$path"
    done
}

# Turns those lines into an index. A later line replaces an earlier one for the same Kubernetes version and architecture.
render() {
    echo releases:
    tac | sort --stable --unique -k2,2V -k3,3 | awk '
        $2 != last { print "  " $2 ":"; last = $2 }
        { printf "    envtest-%s-linux-%s.tar.gz:\n      hash: \"%s\"\n      selfLink: \"%s\"\n", $2, $3, $4, $5 }'
}

is_published() {
    cmp -s "$indexes/$1" "$site/envtest/$1" && gpgv --keyring "$work/key.gpg" "$site/envtest/$1"{.asc,} 2> /dev/null
}

list_archives > "$work/archives"
mkdir "$indexes"
[ ! -s "$work/archives" ] || render < "$work/archives" > "$indexes/index.yaml"
cut -d' ' -f1 "$work/archives" | uniq | while read -r version; do
    awk -v version="$version" '$1 == version' "$work/archives" | render > "$indexes/$version.yaml"
done

# The indexes of withdrawn releases.
for file in "$site"/envtest/*.yaml; do
    [ -e "$indexes/${file##*/}" ] || rm -f "$file"{.asc,}
done
for file in "$indexes"/*.yaml; do
    name=${file##*/}
    ! is_published "$name" || continue
    sign --detach-sign "$file" > "$file.asc"
    place "$file.asc" "envtest/$name.asc"
    place "$file" "envtest/$name"
done
