#!/bin/sh
# own-cgroups.sh COMMAND…: runs a command that sees the current cgroup as the root of every hierarchy.
# It must be started in new cgroup and mount namespaces.
#
# Nomad puts its tasks at fixed paths. Without this script, the clients of a lab would share those cgroups, and their tasks
# would escape the limits and the power loss of their host.
set -eu
mounts="$(grep -E '^[^ ]+ [^ ]+ cgroup2? ' /proc/mounts)"
echo "$mounts" | while read -r source place kind options _; do
  umount "$place"
  mount -t "$kind" -o "$(echo "$options" | sed 's/,release_agent=[^,]*//')" "$source" "$place"
done
# With cgroup v2, a cgroup that passes controllers on to its children cannot contain processes.
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
  mkdir -p /sys/fs/cgroup/agent
  echo $$ >/sys/fs/cgroup/agent/cgroup.procs
fi
exec "$@"
