name: health
services:
  gate:
    image: box:1
    healthcheck: { test: "echo >> /checks; test -e /open", interval: 1h, start_period: 1h, start_interval: 200ms }
  waiter:
    image: box:1
    command: sh -c 'until wget -qO- http://gate; do sleep 1; done; wget -qO- http://gate/state; sleep 9999'
    depends_on: { gate: { condition: service_healthy }, absent: { required: false } }
  hanging:
    image: box:1
    healthcheck: { test: "echo >> /checks; sleep 9999", interval: 200ms, timeout: 300ms }
  tolerant:
    image: box:1
    healthcheck: { test: "test ! -e /ill || ! echo >> /checks", interval: 300ms, retries: 1000 }
  adjusted: { image: "checked:1", healthcheck: { interval: 200ms } }
  disabled: { image: "checked:1", healthcheck: { disable: true } }
  again: { image: "box:1", restart: always, volumes: [/d], command: &count "sh -c 'echo >> /d/runs; wc -l /d/runs'" }
  policy: { image: "box:1", deploy: { restart_policy: { condition: any } }, volumes: [/d], command: *count }
  limited:
    image: box:1
    volumes: [/d]
    command: sh -c 'echo >> /d/runs; wc -l /d/runs; false'
    deploy: { mode: replicated-job, restart_policy: { condition: on-failure, max_attempts: 1 } }
