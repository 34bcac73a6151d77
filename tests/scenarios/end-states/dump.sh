#!/usr/bin/env bash
# Prints the objects of the current namespace, one section per line, without the values that differ from run to run.
# To record expected.txt, create workloads.yaml and quota.yaml under `tests/cluster.sh --upstream` with all six components,
# wait until the output is stable, and save it.
set -euo pipefail
kubectl get -o json deployments,replicasets,statefulsets,daemonsets,rc,controllerrevisions,jobs,pods,endpoints,endpointslices,pdb,pvc,quota 2> /dev/null |
    jq -r -f "$(dirname "$0")/normalize.jq" | LC_ALL=C sort
