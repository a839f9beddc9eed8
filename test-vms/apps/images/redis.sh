#!/bin/sh
# Like the official image, this starts as root, and accepts clients without a password.
set -eu
chown -R redis .
exec gosu redis "$@" --protected-mode no
