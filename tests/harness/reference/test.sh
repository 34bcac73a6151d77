#!/usr/bin/env bash
# Tests spec.sh against a stand-in for the makers' site on loopback, and which package mirrors are chosen.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../../system/machines/assert.sh"
. "$here/../../../deploy/lib/download.sh"
work=$(mktemp -d) server=''
trap '[ -z "$server" ] || kill "$server"; rm -rf "$work"' EXIT
unset KEELSON_SPEC KEELSON_DEBIAN_MIRROR KEELSON_CONDA_CHANNEL
copy=$work/repo/tests/harness/reference out=$work/reference/crds
install -D -t "$copy" "$here/spec.sh"
install -D -t "$work/repo/deploy/lib" "$here/../../../deploy/lib/download.sh"
mkdir -p "$work"/{site/maker,source/top/config,bin}
echo first > "$work/source/top/config/a.yaml"
echo other > "$work/source/top/config/README"
echo "crds $(cd "$work/source/top/config" && sha256sum a.yaml | sha256sum | cut -d' ' -f1) maker/v1.tar.gz config .*\.yaml" > "$copy/spec.pins"

# Below /cut, the server ends each answer halfway.
python3 - "$work" 2> /dev/null << 'END' &
import http.server, pathlib, sys
work = pathlib.Path(sys.argv[1])
class Site(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        file = work / "site" / self.path.removeprefix("/cut")[1:]
        if not file.is_file():
            return self.send_error(404)
        body = file.read_bytes()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if self.path.startswith("/cut") else body)
server = http.server.HTTPServer(("127.0.0.1", 0), Site)
(work / "port").write_text(str(server.server_port))
server.serve_forever()
END
server=$!
until_true 60 "the stand-in listens" test -s "$work/port"
site=http://127.0.0.1:$(< "$work/port")
export KEELSON_DOWNLOADS=$site no_proxy=127.0.0.1

fetch() { "$copy/spec.sh" crds "$out"; }
publish() { echo "$1" > "$work/source/top/config/a.yaml" && tar -C "$work/source" -czf "$work/site/maker/v1.tar.gz" top; }
refused() { fails_with "$1" fetch && equals crds.lock ls "${out%/*}"; }

refused 'set KEELSON_SPEC=DIR'
publish altered
refused 'do not have the pinned checksum'
publish first
KEELSON_DOWNLOADS=$site/cut refused 'cannot download maker/v1.tar.gz'
say "a missing, altered or cut download fails and leaves nothing"

equals "$out" fetch
equals a.yaml ls "$out"
echo damaged > "$out/a.yaml"
equals "$out" fetch
equals first cat "$out/a.yaml"
rm "$work/site/maker/v1.tar.gz"
equals "$out" fetch
say "a download is kept, and replaced once it is damaged"

mkdir -p "$work/shared/spec"/{crds,1.37/crds}
rm -r "$out"
echo earlier > "$work/shared/spec/crds/a.yaml"
refused 'do not have the pinned checksum'
echo first > "$work/shared/spec/1.37/crds/a.yaml"
equals "$out" fetch
rm -r "$out"
mv "$work/shared/spec" "$work/elsewhere"
KEELSON_SPEC=$work/elsewhere equals "$out" fetch
say "a local copy replaces the download, under the same checksum"

# mock PROGRAM SCRIPT
mock() { printf '#!/bin/sh\n%s\n' "$2" > "$work/bin/$1" && chmod +x "$work/bin/$1"; }
PATH=$work/bin:$PATH
mock apt-get 'case $* in *Origin*) ;; *) echo bookworm http://vendor.test/ ;; esac
    echo bookworm-security http://security.test/; echo bookworm http://mirror.test/debian/'
equals http://mirror.test/debian debian_mirror
printf '# Mirrors\nhttp://cloud.test/debian\tpriority:1\n' > "$work/mirrors"
mock apt-get "echo trixie mirror+file:$work/mirrors/"
equals http://cloud.test/debian debian_mirror
mock apt-get 'echo noble http://ubuntu.test/ubuntu/'
fails_with 'set KEELSON_DEBIAN_MIRROR' debian_mirror
mock micromamba "echo '  \"https://conda.test/forge/noarch\"'"
equals https://conda.test/forge conda_channel
say "the mirrors are those of the host's apt and conda"
