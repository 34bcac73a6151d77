#!/usr/bin/env bash
# Unpacks a package into a directory that all machines share. It leaves /usr/bin to upstream's kubeadm.
#   layer.sh BIN_DIR DIR
set -euo pipefail
layer=${2:?usage: layer.sh BIN_DIR DIR}
package=$("$(dirname "$(realpath "$0")")/../../../../deploy/package/build.sh" --bin-dir "$1" --out "$layer" --format deb --no-compress --no-kubectl)
rm -rf "${layer:?}/usr"
dpkg-deb -x "$package" "$layer"
rm -r "$package" "${layer:?}/usr/bin"
