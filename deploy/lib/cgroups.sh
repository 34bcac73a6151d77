# shellcheck shell=bash
# Gives a set of namespaces its own cgroups, below which a kubelet can work as on a machine; sourced, not run.

# One line per cgroup hierarchy: mount point, file system type, options.
hierarchies() { findmnt -rn -t cgroup,cgroup2 -o TARGET,FSTYPE,FS-OPTIONS | grep '^/sys/fs/cgroup'; }

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# enable_controllers DIR: gives the children of a cgroup v2 group all its controllers. No group but the kernel's root
# may have processes then. With one write, a refusal changes nothing.
enable_controllers() {
    sed 's/[^ ]\+/+&/g' "$1/cgroup.controllers" > "$1/cgroup.subtree_control" && return
    echo "error: cannot enable the cgroup controllers in $1; a container needs --privileged and --cgroupns=host" >&2
    return 1
}

# enter_cgroups GROUP: moves this shell into a group at the top of every hierarchy, which is created if it is missing.
enter_cgroups() {
    local at _ file group
    while read -r at _; do
        group=$at/$1
        if [ ! -d "$group" ] && is_cgroup_v2; then
            # systemd enables only the controllers that its own units use.
            enable_controllers "$at" || return
            mkdir "$group"
        elif [ ! -d "$group" ]; then
            mkdir "$group"
            for file in cpuset.cpus cpuset.mems; do
                [ ! -e "$at/$file" ] || cat "$at/$file" > "$group/$file"
            done
        fi
        [ ! -d "$group/init" ] || group=$group/init
        echo "$BASHPID" > "$group/cgroup.procs"
    done <<< "$(hierarchies)"
}

# remove_cgroups GROUP: fails if a process is left in it.
remove_cgroups() {
    local at _ code=0
    while read -r at _; do
        [ ! -d "$at/$1" ] || find "$at/$1" -depth -type d -exec rmdir {} + || code=1
    done <<< "$(hierarchies)"
    return $code
}

# Replaces /sys in new mount, network and cgroup namespaces.
mount_cgroups() {
    local known at type options
    known=$(hierarchies)
    umount -l /sys
    mount -t sysfs sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while read -r at type options; do
        mkdir -p "$at"
        mount -t "$type" -o "$options" cgroup "$at"
    done <<< "$known"
    is_cgroup_v2 || return 0
    # A cgroup v2 group can delegate controllers only while it has no processes of its own.
    mkdir /sys/fs/cgroup/init
    echo $$ > /sys/fs/cgroup/init/cgroup.procs
    enable_controllers /sys/fs/cgroup
}
