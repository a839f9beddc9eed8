#!/bin/bash
# Like the official image, this starts as root, and creates the database with a temporary server that does not listen on TCP.
set -eu
if [ "$(id -u)" = 0 ]; then
  MARIADB_PASSWORD=$(<"$MARIADB_PASSWORD_FILE")
  export MARIADB_PASSWORD
  chown -R mysql: /var/lib/mysql /run/mysqld
  exec gosu mysql "$0" "$@"
fi
if [ ! -d /var/lib/mysql/mysql ]; then
  mariadb-install-db --skip-test-db --auth-root-socket-user=mysql
  "$@" --skip-networking &
  until mariadb-admin --user mysql --silent ping; do
    kill -0 $!
    sleep 1
  done
  mariadb --user mysql <<SQL
create database $MARIADB_DATABASE;
grant all on $MARIADB_DATABASE.* to '$MARIADB_USER'@'%' identified by '$MARIADB_PASSWORD';
shutdown;
SQL
  wait
fi
exec "$@"
