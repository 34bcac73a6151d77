#!/usr/bin/env bash
# Cargo's wrapper for the workspace's crates in a release build: links the API server and the ingress with fat LTO.
# A profile can only turn LTO on for all programs, and each of them would then optimize its own copy of every library.
# pgo.sh names a further flag.
[ -z "${KEELSON_PGO_FLAG:-}" ] || [[ ${CARGO_CRATE_NAME:-build_script} = build_script* ]] || set -- "$@" "$KEELSON_PGO_FLAG"
case ${CARGO_BIN_NAME:-lib}/${CARGO_CRATE_NAME:-} in
    kube-apiserver/* | keelson-ingress/*) exec "$@" -C lto=fat ;;
    # Only those programs link these libraries, so they need no machine code.
    lib/kube_apiserver | lib/keelson_kinds | lib/keelson_auth | lib/keelson_admission | lib/keelson_flowcontrol | \
        lib/keelson_openapi | lib/keelson_streams | lib/keelson_encryption | lib/keelson_ingress) exec "$@" -C linker-plugin-lto ;;
    *) exec "$@" ;;
esac
