name: limits
x-covey: { require: [node=h1] }
services:
  short: { image: "box:1", cpus: 0.2, mem_limit: 64m, pids_limit: 50 }
  long: { image: "box:1", deploy: { resources: { limits: { cpus: 0.3, memory: 96m, pids: 60 } } } }
  quota: { image: "box:1", cpu_quota: 5000, cpu_period: 50000 }
  short-reserved: { image: "box:1", mem_reservation: 1100m, gpus: [{ count: 2 }] }
  long-reserved:
    image: box:1
    deploy: { resources: { reservations: { cpus: 0.5, memory: 1200m, devices: [{ capabilities: [gpu], count: 2 }] } } }
  verbose:
    image: box:1
    command: sh -c 'yes $$(seq 100) | head -c 8000000; echo; echo done; sleep 9999'
    logging: { options: { max-size: 1m, max-file: 2 } }
  cdi: { image: "box:1", devices: [example.test/gpu=all] }
  nvidia: { image: "box:1", runtime: nvidia }
