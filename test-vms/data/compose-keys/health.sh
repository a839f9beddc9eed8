# Health checks, dependencies and restarts.

is_ready() {
    prints '"ready": ?true' covey task "health-$1/0" --json
}

# With an interval of an hour, the early checks, whose pauses double, would need hours for this number.
is_checked_often() {
    inside "$1" 'test $(wc -l < /checks) -gt 20'
}

# has_given_up_after SERVICE RUNS: the state comes first, because a task that is still retried passes every count.
has_given_up_after() {
    prints '"state": ?"failed"' covey task "health-$1/0" --json &&
        prints "^$2 /d/runs" covey logs "health-$1/0" --tail 1
}

check='{"Test": ["CMD-SHELL", "echo >> /checks; false"], "Interval": 3600000000000}'
pack_image checked.tar "{$server, \"Healthcheck\": $check}"
covey image load checked.tar --name checked:1
up

observe 'healthcheck.start_period healthcheck.start_interval' is_checked_often gate
eventually inside gate 'echo opened > /www/state; touch /open'
observe 'healthcheck.test' is_ready gate
observe 'depends_on.*.condition depends_on.*.required' logged waiter opened
observe 'healthcheck.timeout healthcheck.interval' is_checked_often hanging
observe 'healthcheck.interval' is_checked_often adjusted
observe 'healthcheck.disable' is_ready disabled
eventually is_ready tolerant
eventually inside tolerant 'touch /ill'
eventually is_checked_often tolerant
observe 'healthcheck.retries' is_ready tolerant
observe 'restart' logged again '([2-9]|[0-9]{2}) /d/runs'
observe 'deploy.restart_policy.condition' logged policy '([2-9]|[0-9]{2}) /d/runs'
observe 'deploy.restart_policy.max_attempts' has_given_up_after limited 2
