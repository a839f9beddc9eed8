# Replicas, placement and updates.

# runs_with SERVICE VARIABLE VALUES: compares the sorted values of a variable in all servers of a service.
runs_with() {
    local pid
    for pid in $(busybox pidof httpd); do
        if grep -qsxz "COVEY_JOB=deploy-$1" "/proc/$pid/environ"; then
            tr '\0' '\n' < "/proc/$pid/environ" | sed -n "s/^$2=//p"
        fi
    done > values
    prints "^$3\$" xargs -a <(sort values)
}

covey label h1 side=left
covey label h2 side=right
RELEASE=1 up

observe 'scale deploy.placement.constraints' runs_with scaled COVEY_NODE 'h2 h2'
observe 'platform' prints 'arch=riscv64' covey why deploy-foreign
observe 'labels' prints deploy-scaled covey jobs -l team=red
observe 'deploy.labels' prints deploy-scaled covey jobs -l tier=front
observe 'deploy.mode' runs_with global COVEY_NODE 'h1 h2'
observe 'deploy.placement.preferences[].spread' runs_with spread COVEY_NODE 'h1 h2'
observe 'deploy.replicas' runs_with watched RELEASE '1 1'
for task in watched/{0,1} parallel/{0,1,2,3} overlapping/0 paused/0; do
    eventually prints '"ready": ?true' covey task "deploy-$task" --json
done
observe 'deploy.placement.max_replicas_per_node' runs_with capped COVEY_NODE 'h1 h2'

# The deadline is longer than the default of `monitor`, after which the second task of `watched` would be replaced.
RELEASE=2 DEADLINE=15s up
observe 'deploy.update_config.order' runs_with overlapping RELEASE '1 2'
observe 'deploy.update_config.failure_action' prints halted covey job deploy-paused
observe 'deploy.update_config.failure_action deploy.update_config.order' runs_with paused RELEASE 2
observe 'deploy.update_config.parallelism' runs_with parallel RELEASE '1 2 2 2'
observe 'deploy.update_config.monitor' runs_with watched RELEASE '1 2'
