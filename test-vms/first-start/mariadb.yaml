name: app
services:
  server:
    image: mariadb:10.11
    environment:
      MARIADB_DATABASE: app
      MARIADB_USER: app
      MARIADB_PASSWORD: secret
      MARIADB_RANDOM_ROOT_PASSWORD: "1"
    volumes:
      - data:/var/lib/mysql
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      start_period: 10s
      interval: 10s
      timeout: 5s
      retries: 3

  client:
    image: mariadb:10.11
    command: [mariadb, -h, server, -u, app, -psecret, app, -e, "create table notes (id integer); select 'served'"]
    restart: "no"
    depends_on:
      server: { condition: service_healthy }

volumes:
  data:
