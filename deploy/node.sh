#!/usr/bin/env bash
# Switches a worker of the local cluster off or on, or runs a command on it. See deploy/up.sh --nodes.
#   deploy/node.sh [--dir DIR] list
#   deploy/node.sh [--dir DIR] stop NAME                 like a power cut
#   deploy/node.sh [--dir DIR] start NAME
#   deploy/node.sh [--dir DIR] exec NAME [COMMAND...]    default: a shell
. "$(dirname "$0")/lib/local.sh"
. "$repo/deploy/lib/workers.sh"

dir=$(readlink "$current_link" || echo "$dir")
case ${1:---help} in
    --dir) dir=$(realpath -ms "${2:?--dir needs a directory}"); shift 2 ;;
    --dir=*) dir=$(realpath -ms "${1#*=}"); shift ;;
    -h | --help) sed -n '2,6s/^# //p' "$0"; exit 0 ;;
esac
as_root
verb=${1:-} name=${2:-}
case $verb in
    list)
        for name in $(workers); do
            echo "$name $(worker_address "$name") $(worker_pid "$name" > /dev/null && echo running || echo stopped)"
        done
        exit
        ;;
    start | stop | exec) ;;
    *) fail "unknown command '$verb' (see --help)" ;;
esac
[[ $name =~ ^worker-[0-9]+$ && -d $dir/nodes/$name ]] || fail "'$name' is not a worker of the cluster in $dir: see 'deploy/node.sh list'"
bin=$(dirname "$(readlink "$dir/bin/kubeadm")")
case $verb in
    stop) stop_worker "$name" ;;
    start)
        supervisor_runs || fail "the cluster is not running: run deploy/up.sh"
        start_worker "$name"
        ;;
    exec) if [ $# = 2 ]; then on_worker "$name" bash; else on_worker "$name" "${@:3}"; fi ;;
esac
