name: network
services:
  web:
    image: box:1
    hostname: own-name
    container_name: container
    networks: { default: { aliases: [alias] } }
    ports: [{ target: 80, published: 8080, host_ip: 127.0.0.1, mode: ingress }]
    x-covey: { require: [node=h2] }
  datagrams:
    image: box:1
    command: sleep 9999
    healthcheck: { test: "true" }
    ports: [{ target: 53, published: 8053, protocol: udp }]
  client:
    image: box:1
    expose: [80]
    links: ["web:linked"]
    extra_hosts: ["extra=192.0.2.1"]
    dns_search: [example.test]
  named: { image: "box:1", networks: [named] }
  legacy: { image: "box:1", networks: [legacy] }
  closed: { image: "box:1", networks: [closed], ports: ["8081:80"], x-covey: { require: [node=h1] } }
  open: { image: "box:1", networks: [open], ports: ["8082:80"], x-covey: { require: [node=h1] } }
  offline: { image: "box:1", network_mode: none }
networks:
  named: { name: common }
  legacy: { external: { name: common } }
  closed: { internal: true }
  open: {}
