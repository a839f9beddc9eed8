#!/bin/bash
# Like the official image, this gives the volume to the user rabbitmq, and only then starts the server, which creates its cookie there.
# A health check runs as root without this script. If it comes in between, it creates a cookie that the server cannot read.
set -eu
if [ "$(id -u)" = 0 ]; then
  case "$1" in
  rabbitmq-server)
    chown -R rabbitmq "$HOME"
    exec gosu rabbitmq "$@"
    ;;
  rabbitmq*) exec gosu rabbitmq "$@" ;;
  esac
fi
exec "$@"
