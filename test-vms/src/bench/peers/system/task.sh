# task.sh HTTP_PORT|none [ADDRESS PORT]: the program of all tasks, for busybox's shell.
# It serves a page on HTTP_PORT until SIGTERM, and sends its index to the observer at ADDRESS and PORT.
# shellcheck shell=dash
if [ "$1" != none ]; then
  /bin/busybox httpd -f -h /www -p "$1" &
  # The pause lets requests in flight finish.
  trap '/bin/busybox sleep 0.2; exit 0' TERM
fi
if [ -n "$2" ]; then
  echo "${COVEY_INDEX:-$NOMAD_ALLOC_INDEX}" | /bin/busybox nc "$2" "$3"
fi
wait
