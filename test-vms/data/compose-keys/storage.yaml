name: storage
services:
  app:
    image: box:1
    x-covey: { require: [node=h1] }
    shm_size: 3m
    tmpfs: ["/short:size=1m"]
    volumes:
      - { type: volume, source: data, target: /data }
      - { type: volume, source: data, target: /view, read_only: true }
      - { type: bind, source: /srv/created, target: /created, bind: { create_host_path: true } }
      - { type: tmpfs, target: /long, tmpfs: { size: 2m } }
      - { type: volume, source: data, target: /part, volume: { subpath: part } }
      - { type: volume, source: empty, target: /seeded, volume: { nocopy: true } }
      - bound:/bound
      - legacy:/legacy
      - ${BASE:-$PWD}/text:/sent
    secrets: [{ source: stored, target: renamed, uid: "1", gid: "2", mode: 0440 }, variable, named, legacy]
    configs: [{ source: stored, target: /renamed, uid: "3", gid: "4", mode: 0640 }, variable, inline]
volumes:
  data: { name: "data_${BRANCH:-main}" }
  empty: {}
  legacy: { external: { name: "legacy_${BRANCH:-main}" } }
  bound: { driver_opts: { type: none, o: bind, device: /srv/bound } }
secrets:
  stored: { file: text }
  variable: { environment: TEXT }
  named: { external: true, name: outside }
  legacy: { external: { name: outside } }
configs:
  stored: { file: text }
  variable: { environment: TEXT }
  inline: { content: written }
