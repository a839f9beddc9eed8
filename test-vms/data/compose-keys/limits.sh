# Limits, reservations and GPUs.

# cgroup_has SERVICE CONTROLLER FILE_V1 FILE_V2 PATTERN: reads the cgroup of the service's processes.
cgroup_has() {
    local environment path
    environment=$(grep -lsxz "COVEY_JOB=limits-$1" /proc/[0-9]*/environ | head -n 1)
    path=$(grep -E "[:,]$2[:,]" "${environment%/*}/cgroup" | cut -d: -f3)
    if [[ $path ]]; then
        prints "^($5)\b" cat "/sys/fs/cgroup/$2$path/$3"
    else
        prints "^($5)\b" cat "/sys/fs/cgroup$(cut -d: -f3 "${environment%/*}/cgroup")/$4"
    fi
}

has_cpu_quota() {
    cgroup_has "$1" cpu cpu.cfs_quota_us cpu.max "$2"
}

has_memory_mib() {
    cgroup_has "$1" memory memory.limit_in_bytes memory.max $(($2 << 20))
}

log_is_cut() {
    (($(covey logs limits-verbose/0 | wc -c) <= 2 << 20))
}

# Copies of /dev/zero stand in for GPUs.
mkdir -p /run/cdi
echo $'cdiVersion: 0.5.0\nkind: example.test/gpu\ndevices:' > gpus.yaml
for n in 0 1 2 3 4 5; do
    mknod -m 666 "$work/gpu$n" c 1 5
    echo "- { name: '$n', containerEdits: { deviceNodes: [{ path: /dev/gpu$n, hostPath: $work/gpu$n }] } }" >> gpus.yaml
done
mv gpus.yaml /run/cdi
up

observe 'cpus' has_cpu_quota short 20000
observe 'mem_limit' has_memory_mib short 64
observe 'pids_limit' cgroup_has short pids pids.max pids.max 50
observe 'deploy.resources.limits.cpus' has_cpu_quota long 30000
observe 'deploy.resources.limits.memory' has_memory_mib long 96
observe 'deploy.resources.limits.pids' cgroup_has long pids pids.max pids.max 60
observe 'cpu_quota cpu_period' has_cpu_quota quota 10000
eventually prints '^done' covey logs limits-verbose/0 --tail 1
observe 'logging.options' log_is_cut
observe 'gpus[].count' inside short-reserved 'test $(ls /dev/gpu* | wc -l) = 2'
observe 'deploy.resources.reservations.devices[].count' inside long-reserved 'test $(ls /dev/gpu* | wc -l) = 2'
observe 'devices' inside cdi 'test -c /dev/gpu*'
observe 'runtime' inside nvidia 'test -c /dev/gpu*'
observe 'deploy.resources.reservations.cpus' cgroup_has long-reserved cpu cpu.shares cpu.weight '512|50'
# A task may use twice its reservation if that is more than half of the node's 4 GiB.
observe 'mem_reservation' has_memory_mib short-reserved 2200
observe 'deploy.resources.reservations.memory' has_memory_mib long-reserved 2400
