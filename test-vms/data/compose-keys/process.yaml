name: process
include: [{ path: included.yaml }]
secrets: { raw: { file: raw.env } }
services:
  app:
    image: box:1
    extends: { file: base.yaml, service: base }
    entrypoint: [sh, -c]
    command:
      - |
        trap "echo got USR1; sleep 15; echo outlived the default grace period; exit" USR1
        echo "runs as $$(id -u) in $$PWD"
        while true; do sleep 1; done
    user: "12:34"
    group_add: [56]
    working_dir: /www
    environment: { PLAIN: one }
    env_file: [{ path: raw.env, format: raw }, { path: missing.env, required: false }]
    ulimits: { nofile: { soft: 100, hard: 200 } }
    stop_signal: SIGUSR1
    stop_grace_period: 1h
    post_start:
      - command: [sh, -c, 'echo "$$WORD in $$PWD as $$(id -u)"']
        working_dir: /bin
        environment: [WORD=hello]
        user: "7"
    pre_stop:
      - command: [sh, -c, 'echo "$$WORD in $$PWD as $$(id -u)"']
        working_dir: /tmp
        environment: [WORD=bye]
        user: "8"
  confined:
    image: box:1
    init: false
    read_only: true
    cap_drop: [ALL]
    cap_add: [NET_BIND_SERVICE, SYS_PTRACE]
    security_opt: [no-new-privileges, "seccomp:unconfined"]
    sysctls: { net.core.somaxconn: 77 }
    devices: [{ source: /dev/net/tun, target: /dev/renamed, permissions: r }]
  capable: { image: "box:1", cap_add: [ALL], cap_drop: [CHOWN] }
  terminal: { image: "box:1", init: true, tty: true, command: "sh -c 'test -t 1 && echo terminal; sleep 9999'" }
  reader: { image: "box:1", stdin_open: true, command: "sh -c 'timeout 1 cat || echo still open; sleep 9999'" }
  selected: { image: "box:1", profiles: [selected] }
  unselected: { image: "box:1", profiles: [other] }
  inline:
    build: { dockerfile_inline: "FROM inline\n", secrets: [{ source: raw, target: token }] }
  built:
    build: { context: source, dockerfile: Recipe, target: last, args: { COLOR: red } }
