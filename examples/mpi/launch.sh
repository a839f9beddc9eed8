#!/bin/bash
# Runs an MPICH program with one rank in each task of a gang: launch.sh PROGRAM [ARGUMENT...]
#
# mpiexec normally uses SSH to start a proxy on each machine. Here, every task starts its own proxy, which connects to
# mpiexec in task 0. The output of all ranks appears in the log of task 0.
set -euo pipefail

port=7000
hosts=$(seq --format "%g.$COVEY_JOB" --separator , 0 $((COVEY_COUNT - 1)))

run_proxy() {
  hydra_pmi_proxy --control-port "0.$COVEY_JOB:$port" --proxy-id "$COVEY_INDEX" \
    --launcher manual --rmk user --demux poll --pgid 0 --usize -2 --retries 60
}

# The tasks start a moment apart, and MPICH does not retry a name that fails to resolve.
for host in ${hosts//,/ }; do
  until getent hosts "$host" > /dev/null; do
    sleep 0.2
  done
done

if [ "$COVEY_INDEX" = 0 ]; then
  run_proxy &
  MPIEXEC_PORT_RANGE=$port:$port mpiexec -launcher manual -hosts "$hosts" -n "$COVEY_COUNT" "$@"
else
  run_proxy
fi
