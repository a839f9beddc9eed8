# Replicas, placement and updates.

# An update replaces a task at once if the task has not settled yet.
has_settled() {
    covey task "$1" --json > task.json && grep -E '"ready": ?true' task.json && ! grep -E '"settling_ms": ?[0-9]' task.json
}

RELEASE=1 up

observe 'scale deploy.placement.constraints' runs_with scaled COVEY_NODE 'h2 h2'
observe 'deploy.mode' runs_with global COVEY_NODE 'h1 h2'
observe 'deploy.replicas' runs_with watched RELEASE '1 1'
for task in watched/{0,1} delayed/{0,1} parallel/{0,1,2,3} overlapping/0 paused/0; do
    eventually has_settled "deploy-$task"
done
observe 'deploy.placement.max_replicas_per_node' runs_with capped COVEY_NODE 'h1 h2'

# The deadline is longer than the default of `monitor`, after which the second task of `watched` would be replaced.
RELEASE=2 DEADLINE=15s up
observe 'deploy.update_config.order' runs_with overlapping RELEASE '1 2'
observe 'deploy.update_config.failure_action' prints halted covey job deploy-paused
observe 'deploy.update_config.failure_action deploy.update_config.order' runs_with paused RELEASE 2
observe 'deploy.update_config.parallelism' runs_with parallel RELEASE '1 2 2 2'
observe 'deploy.update_config.monitor' runs_with watched RELEASE '1 2'
observe 'deploy.update_config.delay' runs_with delayed RELEASE '1 2'
