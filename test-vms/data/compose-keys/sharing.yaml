name: sharing
x-covey: { require: [node=h1] }
services:
  main: { image: "box:1", ipc: shareable, volumes: ["data:/data"] }
  sidecar:
    image: box:1
    command: sleep 9999
    network_mode: service:main
    pid: service:main
    ipc: service:main
    volumes_from: [main]
  host: { image: "box:1", pid: host, ipc: host, uts: host, cgroup: host }
  users: { image: "box:1", userns_mode: host }
  privileged: { image: "box:1", privileged: true }
volumes:
  data:
