#!/bin/bash
# Like the official image, this starts as root, and creates the database with a temporary server that does not listen on TCP.
# That server also loads the time zones, creates the account of healthcheck.sh, and runs the scripts in /docker-entrypoint-initdb.d.
set -eu
shopt -s nullglob
[[ "$1" != -* ]] || set -- mariadbd "$@"
[ "$1" = mariadbd ] || exec "$@"

if [ "$(id -u)" = 0 ]; then
  if [ -n "${MARIADB_PASSWORD_FILE:-}" ]; then
    MARIADB_PASSWORD=$(<"$MARIADB_PASSWORD_FILE")
    export MARIADB_PASSWORD
  fi
  chown -R mysql: /var/lib/mysql /run/mysqld
  exec gosu mysql "$0" "$@"
fi

sql() {
  mariadb --user mysql "$@"
}

create_accounts() {
  local root_password="${MARIADB_ROOT_PASSWORD:-$SRANDOM}" check_password="$SRANDOM"
  install -m 600 <(printf '%s\n' '[client]' user=healthcheck "password=$check_password") /var/lib/mysql/.my-healthcheck.cnf
  sql <<SQL
create user healthcheck@localhost identified by '$check_password';
alter user root@localhost identified by '$root_password';
grant all on *.* to root@'%' identified by '$root_password' with grant option;
SQL
  [ -n "${MARIADB_DATABASE:-}" ] || return 0
  sql --execute "create database $MARIADB_DATABASE"
  [ -n "${MARIADB_USER:-}" ] || return 0
  sql --execute "grant all on $MARIADB_DATABASE.* to '$MARIADB_USER'@'%' identified by '$MARIADB_PASSWORD'"
}

if [ ! -d /var/lib/mysql/mysql ]; then
  mariadb-install-db --skip-test-db --auth-root-socket-user=mysql
  "$@" --skip-networking &
  server=$!
  until mariadb-admin --user mysql --silent ping; do
    kill -0 "$server"
    sleep 1
  done
  mariadb-tzinfo-to-sql /usr/share/zoneinfo | sql mysql
  create_accounts
  for script in /docker-entrypoint-initdb.d/*; do
    case "$script" in
    *.sh) bash -e "$script" ;;
    *.sql) sql --database "${MARIADB_DATABASE:-mysql}" <"$script" ;;
    esac
  done
  kill "$server"
  wait "$server"
fi
exec "$@"
