#!/bin/sh
# Runs the batch of workers.json once, waits for it, and removes it. Start it with: covey run batch.toml
#
# It can be killed or moved at any moment, so it keeps nothing itself. It finds its batch by a label, and notes in a label of
# its own job that the batch has finished. If a command fails, covey starts it again.
set -eu
workers=$COVEY_JOB-workers

has() { case $1 in *"$2"*) ;; *) return 1 ;; esac; }

# The owner's jobs with a label. Only the placer's answer counts: a stale one may lack a job.
list() {
  until found=$(covey ps --all --json -l "owner=$COVEY_OWNER,$1") && has "$found" '"stale":false'; do sleep 1; done
  echo "$found"
}
exists() { ! has "$(list "$1")" '"items":[]'; }

if exists "controller=$COVEY_JOB"; then
  echo "found $workers"
elif ! exists "finished=$COVEY_JOB"; then
  covey run /srv/workers.json --create --set "name=$workers" --set "labels.controller=$COVEY_JOB"
fi

while batch=$(list "controller=$COVEY_JOB") && ! has "$batch" '"items":[]'; do
  if has "$batch" '"state":"succeeded"'; then
    covey set "$COVEY_JOB" "labels.finished=$COVEY_JOB"
    covey rm "$workers"
  elif has "$batch" '"state":"failed"' || has "$batch" '"state":"stopped"'; then
    echo "$workers has not succeeded; see: covey show $workers" >&2
    exit 1
  else
    sleep 1
  fi
done
exists "finished=$COVEY_JOB" || { echo "$workers was removed before it had finished" >&2; exit 1; }
echo "the batch is done"
