#!/bin/bash
# Like the official image, this starts as root, and creates the database with a temporary server that does not listen on TCP.
# That server also runs the scripts in /docker-entrypoint-initdb.d, and a plain `pg_isready` takes it for the real one.
set -eu
shopt -s nullglob
[[ "$1" != -* ]] || set -- postgres "$@"
[ "$1" = postgres ] || exec "$@"

if [ "$(id -u)" = 0 ]; then
  if [ -n "${POSTGRES_PASSWORD_FILE:-}" ]; then
    POSTGRES_PASSWORD=$(<"$POSTGRES_PASSWORD_FILE")
    export POSTGRES_PASSWORD
  fi
  install -d -m 700 "$PGDATA"
  install -d -m 3775 /var/run/postgresql
  chown -R postgres "$PGDATA" /var/run/postgresql
  exec gosu postgres "$0" "$@"
fi

sql() {
  psql --username "$POSTGRES_USER" --set ON_ERROR_STOP=1 "$@"
}

if [ ! -s "$PGDATA/PG_VERSION" ]; then
  export POSTGRES_USER="${POSTGRES_USER:-postgres}"
  export POSTGRES_DB="${POSTGRES_DB:-$POSTGRES_USER}"
  : "${POSTGRES_PASSWORD:?a new database needs a password}"
  read -r -a options <<<"${POSTGRES_INITDB_ARGS:-}"
  initdb --username "$POSTGRES_USER" --pwfile <(echo "$POSTGRES_PASSWORD") "${options[@]}"
  echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
  echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
  pg_ctl start -o "-c listen_addresses=''"
  [ "$POSTGRES_DB" = postgres ] || createdb --username "$POSTGRES_USER" "$POSTGRES_DB"
  for script in /docker-entrypoint-initdb.d/*; do
    case "$script" in
    *.sh) bash -e "$script" ;;
    *.sql) sql --dbname "$POSTGRES_DB" --file "$script" ;;
    esac
  done
  pg_ctl stop
fi
exec "$@"
