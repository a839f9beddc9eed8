#!/bin/bash
# Runs an Open MPI program with one rank in each task of a gang: launch.sh PROGRAM [ARGUMENT...]
#
# Task 0 runs mpirun, and its log has the output of all ranks. mpirun normally uses SSH to start a daemon on each
# machine. Here, each of the other tasks fetches the command for its daemon from task 0, on port 7000 plus its index.
set -euo pipefail

base_port=7000

if [ "$1" = --instead-of-ssh ]; then
  # mpirun passes a host, such as 2.pi, and then the command.
  index=${2%%.*}
  exec nc -l $((base_port + index)) <<< "${*:3}"
fi

if [ "$COVEY_INDEX" = 0 ]; then
  hosts=localhost
  for ((index = 1; index < COVEY_COUNT; index++)); do
    hosts+=,$index.$COVEY_JOB
  done
  # The settings make mpirun start all daemons itself, leave the host names as they are, and use TCP.
  SHELL=/bin/bash exec mpirun --host "$hosts" -n "$COVEY_COUNT" --bind-to none --leave-session-attached \
    --mca plm_rsh_agent "bash $0 --instead-of-ssh" --mca plm_rsh_no_tree_spawn 1 \
    --mca orte_keep_fqdn_hostnames 1 --mca regx naive \
    --mca pml ob1 --mca btl tcp,self "$@"
fi

# The tasks start a moment apart, so task 0 may not be listening yet.
until exec 3< "/dev/tcp/0.$COVEY_JOB/$((base_port + COVEY_INDEX))"; do
  sleep 0.2
done 2> /dev/null
read -r daemon <&3
bash -c "$daemon"
