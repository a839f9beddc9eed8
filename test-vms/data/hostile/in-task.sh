# The attacks that run in a task. Each has a bound far above the tenant's limit, which protects the machine
# of the test if the limit fails.

# This task only serves connections. `inodes` and `bytes` run in it through `covey exec`, because the tenant
# can start no task once their disk space is used up.
base() {
  :
}

inodes() {
  number=0
  while [ $number -lt 1000000 ] && true > /loot/$number; do
    number=$((number + 1))
  done
}

# Grows the files that `inodes` has made.
bytes() {
  number=0
  for size in 67108864 4194304 262144 4096; do
    for attempt in $(busybox seq 32); do
      number=$((number + 1))
      busybox fallocate -l $size /loot/$number || break
    done
  done
}

logs() {
  echo "first line"
  busybox yes "$(busybox seq -s ' ' 200)" | busybox head -n 400000
  echo "last line"
}

processes() {
  # A shell exits when it cannot fork, so a subshell does the forking.
  for round in 1 2 3 4 5 6 7 8; do
    (for number in $(busybox seq 300); do sleep 600 & done)
    sleep 1
  done
}

connections() {
  for number in $(busybox seq 10000); do
    busybox nc -w 1 base 80 < /dev/null
  done
}

if [ $# = 1 ]; then
  "$1"
else
  # `covey run --wait` waits until the port in attack.toml accepts connections.
  busybox httpd -p 80 -h /bin
  ("$COVEY_JOB")
  exec sleep 600
fi
