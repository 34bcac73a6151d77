#!/bin/sh
# Older recipes for kind patch registry.mirrors into the configuration. containerd refuses those beside config_path.
config=/etc/containerd/config.toml
! grep -q '^ *\[.*\.registry\.mirrors' $config || sed -i '\|^ *config_path = "/etc/containerd/certs.d"$|d' $config
