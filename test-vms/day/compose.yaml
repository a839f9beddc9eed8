name: shop
services:
  web:
    image: localhost:5000/shop:1
    command: [serve, "80"]
    ports: ["8080:80"]
    mem_limit: 32M
    x-covey:
      update: { watch: 2s }
  worker:
    image: localhost:5000/shop:1
    command: [work, orders]
    depends_on: [web]
    mem_limit: 32M
    init: true
    healthcheck: { test: [CMD, sh, -c, "test -e /dev/shm/ready"], interval: 1s, timeout: 30s, start_period: 2m }
    # A failed update of the worker waits for a person, whereas covey rolls back a failed update of web.
    x-covey:
      update: { watch: 2s, rollback: false, start_first: false }
