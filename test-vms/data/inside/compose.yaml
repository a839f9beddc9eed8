services:
  peer:
    image: box:1
    command: [sleep, 1d]
    stop_grace_period: 1s
  probe:
    image: box:1
    command: [sh, -c, "sh /probes.sh > /tmp/part; mv /tmp/part /tmp/results; exec sleep 1d"]
    stop_grace_period: 1s
    depends_on: [peer]
    healthcheck:
      test: [CMD-SHELL, "env | grep -c ^HOSTNAME= > /tmp/check; test -e /tmp/results"]
      interval: 1s
      start_period: 60s
