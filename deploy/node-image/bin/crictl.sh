#!/bin/sh
# The image has no crictl, but 'kind export logs' fails without 'crictl images'.
# 'kind load' tolerates the failure of 'crictl inspecti', and then always loads the image.
[ "$*" != images ] || exec ctr --namespace k8s.io images list
echo "error: this node has only 'crictl images'; use 'ctr --namespace k8s.io', or mount crictl at $0" >&2
exit 1
