name: deploy
x-covey: { task: { grace: 0s } }
services:
  scaled:
    image: box:1
    scale: 2
    deploy: { placement: { constraints: [node.hostname == h2] } }
  global: { image: "box:1", deploy: { mode: global } }
  capped: { image: "box:1", deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } } }
  watched:
    image: box:1
    environment: [RELEASE]
    deploy: { replicas: 2, update_config: { monitor: 1h, order: stop-first } }
    x-covey: { update: { deadline: 2h } }
  delayed:
    image: box:1
    environment: [RELEASE]
    deploy: { replicas: 2, update_config: { delay: 1h, monitor: 0s, order: stop-first } }
  overlapping:
    image: box:1
    environment: [RELEASE]
    healthcheck: &only-the-first { test: "test $$RELEASE = 1" }
    deploy: { update_config: { order: start-first } }
  paused:
    image: box:1
    environment: [RELEASE]
    healthcheck: *only-the-first
    deploy: { update_config: { order: stop-first, failure_action: pause } }
    x-covey: { update: { watch: 0s, deadline: "${DEADLINE:-5m}" } }
  # The first task is updated alone. The update then stalls, because the next tasks never become ready.
  parallel:
    image: box:1
    environment: [RELEASE]
    healthcheck: { test: "test $$RELEASE = 1 -o $$COVEY_INDEX = 0" }
    deploy: { replicas: 4, update_config: { parallelism: 2, monitor: 0s, order: stop-first } }
