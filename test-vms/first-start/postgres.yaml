name: app
services:
  server:
    image: postgres:15
    environment:
      POSTGRES_PASSWORD: secret
      # A busy disk could delay the temporary server until the first check, which would fail the start in Docker too.
      POSTGRES_INITDB_ARGS: --no-sync
    volumes:
      - data:/var/lib/postgresql/data
      - ./init.sql:/docker-entrypoint-initdb.d/init.sql:ro
    healthcheck:
      # Without `-h`, the temporary server passes this check too.
      test: pg_isready -U postgres
      interval: 10s
      timeout: 5s
      retries: 5

  client:
    image: postgres:15
    environment:
      PGPASSWORD: secret
    command: [psql, -h, server, -U, postgres, -c, "alter table notes add title text", -c, "select 'served'"]
    restart: "no"
    depends_on:
      server: { condition: service_healthy }

volumes:
  data:
