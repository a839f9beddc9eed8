#!/bin/bash
# Stands in for the official image's healthcheck.sh, with the two tests that MariaDB's documentation uses.
set -eu

# expect VALUE QUERY: fails unless the query returns this value.
expect() {
  [ "$(mariadb --defaults-extra-file=/var/lib/mysql/.my-healthcheck.cnf --skip-column-names --execute "$2")" = "$1" ]
}

for test in "$@"; do
  case "$test" in
  # The temporary server fails this test, because it does not listen on TCP.
  --connect) expect 0 'select @@skip_networking' ;;
  --innodb_initialized) expect 1 "select count(*) from information_schema.engines where engine = 'InnoDB' and support != 'NO'" ;;
  *)
    echo "this stand-in does not have the test $test" >&2
    exit 1
    ;;
  esac
done
