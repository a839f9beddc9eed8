name: shop
x-covey: { band: production }
services:
  web:
    image: hello:1
    command: ["--listen", "${LISTEN:-:80}"]
    expose: ["80"]
    cpus: 0.1
    mem_limit: 64m
    deploy: { replicas: 3 }
    depends_on:
      migrate: { condition: service_completed_successfully }
    x-covey: { domain: shop.example.org }
  migrate:
    image: postgres:17
    command: [psql, -h, db, -U, postgres, -c, "create table if not exists orders (id uuid primary key)"]
    mem_limit: 64m
    depends_on:
      db: { condition: service_healthy }
  db:
    image: postgres:17
    ports: ["5432:5432"]
    mem_limit: 256m
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: { test: pg_isready -h 127.0.0.1 -U postgres, interval: 5s }
    x-covey: { require: [db=yes] }
volumes:
  data:
