# Five idle containers without limits.
name: shop
x-app: &app
  image: app:1
  stop_grace_period: 1s
services:
  web:
    <<: *app
    ports: ["8080:80"]
    depends_on: [db, cache]
    deploy: { replicas: 2 }
  db:
    <<: *app
    command: ["sh", "-c", "date >> /data/starts; while :; do echo db tick; sleep 2; done"]
    volumes: ["data:/data"]
  cache: *app
  worker:
    <<: *app
    command: ["sh", "-c", "while :; do echo worker got $$(wget -qO- http://web/); sleep 2; done"]
volumes: { data: {} }
