# What a container shares with another service or with its node.

shares_with_main() {
    local namespace
    namespace=$(inside main "readlink /proc/self/ns/$1") || return
    inside sidecar "test \$(readlink /proc/self/ns/$1) = '$namespace'"
}

shares_with_node() {
    inside host "test \$(readlink /proc/self/ns/$1) = '$(readlink "/proc/self/ns/$1")'"
}

up
observe 'network_mode' inside sidecar 'wget -qO- http://127.0.0.1 | grep served'
observe 'pid' shares_with_main pid
observe 'ipc' shares_with_main ipc
eventually inside main 'touch /data/file'
observe 'volumes_from' inside sidecar 'test -e /data/file'
observe 'pid' shares_with_node pid
observe 'ipc' shares_with_node ipc
observe 'uts' shares_with_node uts
observe 'cgroup' shares_with_node cgroup
observe 'userns_mode' inside users "test \$(readlink /proc/self/ns/user) = '$(readlink /proc/self/ns/user)'"
observe 'privileged' inside privileged 'mount -t tmpfs none /tmp && mknod /tmp/zero c 1 5 && head -c 1 /tmp/zero'
