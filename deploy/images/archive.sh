# shellcheck shell=bash disable=SC2154
# Packs a directory as an image; sourced, not run. Expects: work and out (directories).

# archive NAME ROOTFS ENTRYPOINT_JSON: a docker archive with one layer. Times and owners are fixed, so that the
# same content gives the same image id.
archive() {
    local name=$1 rootfs=$2 entrypoint=$3 dir=$work/archive diff config
    rm -rf "$dir" && mkdir -p "$dir"
    tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$rootfs" -cf "$dir/layer.tar" .
    diff=$(sha256sum "$dir/layer.tar" | cut -d' ' -f1)
    printf '{"architecture":"%s","os":"linux","created":"1970-01-01T00:00:00Z","config":{"Env":["PATH=/bin:/sbin:/usr/bin"],"Entrypoint":%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]},"history":[{"created":"1970-01-01T00:00:00Z"}]}' \
        "${ARCH:-$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')}" "$entrypoint" "$diff" > "$dir/config.json"
    config=$(sha256sum "$dir/config.json" | cut -d' ' -f1)
    mv "$dir/config.json" "$dir/$config.json"
    printf '[{"Config":"%s.json","RepoTags":["keelson.local/%s"],"Layers":["layer.tar"]}]' "$config" "$name" \
        > "$dir/manifest.json"
    tar --sort=name --mtime=@0 -C "$dir" -cf "$out/${name%%:*}.tar.new" manifest.json "$config.json" layer.tar
    mv "$out/${name%%:*}.tar.new" "$out/${name%%:*}.tar"
}
