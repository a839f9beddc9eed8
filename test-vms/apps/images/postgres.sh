#!/bin/bash
# Like the official image, this starts as root, and creates the database with a temporary server that does not listen on TCP.
set -eu
if [ "$(id -u)" = 0 ]; then
  install -d -o postgres -m 700 "$PGDATA"
  install -d -o postgres -m 3775 /var/run/postgresql
  exec gosu postgres "$0" "$@"
fi
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  initdb --username "$POSTGRES_USER" --pwfile <(echo "$POSTGRES_PASSWORD")
  echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
  echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
  pg_ctl start -o "-c listen_addresses=''"
  createdb --username "$POSTGRES_USER" "$POSTGRES_USER"
  pg_ctl stop
fi
exec "$@"
