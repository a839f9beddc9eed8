#!/bin/sh
# The shop's only page. A request with a query, such as /?peek, does not count as a visit.
step=1
[ -z "$QUERY_STRING" ] || step=0
visitors=$(printf 'INCRBY visitors %s\r\nQUIT\r\n' $step | nc db 6379 | grep '^:' | tr -cd 0-9)
if [ -z "$visitors" ]; then
  printf 'HTTP/1.0 503 Service Unavailable\r\n\r\nThe database is down.\n'
  exit
fi
printf 'Content-Type: text/plain\r\n\r\n'
echo "Welcome to shop v1, visitor $visitors! This is web/$COVEY_INDEX on $COVEY_NODE."
