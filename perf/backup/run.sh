#!/usr/bin/env bash
# Times backups of three local nodes and a restore; "user" and "system" are those of the command.
#
#   perf/backup/run.sh [KEYS]        200,000 values of 1000 bytes
#
# BIN (target/dist) has coronet and coronetd. PORT (16200) and the 30 ports after it are used.
set -euo pipefail
bin=${BIN:-target/dist}
port=${PORT:-16200}
scratch=$(mktemp -d)
repository=$scratch/repository

"$bin/coronetd" dev --nodes 3 --port "$port" --data-dir "$scratch/data" >"$scratch/log" 2>&1 &
server=$!
trap 'kill $server; wait $server || true; rm -rf "$scratch"' EXIT

export CORONET_ADDR=127.0.0.1:$port CORONET_BACKUP_KEY_FILE=$scratch/key
head -c 32 /dev/urandom >"$CORONET_BACKUP_KEY_FILE"
for _ in $(seq 60); do
  "$bin/coronet" put ready yes --w all --strict 2>/dev/null && break
  sleep 1
done
"$bin/coronet" bench --load --keys "${1:-200000}" --value-size 1000 --requests 1 >/dev/null

TIMEFORMAT='    %1R s, user %1U s, system %1S s'
time "$bin/coronet" backup create "$repository" full --rate 0
time "$bin/coronet" backup create "$repository" incremental --rate 0
time "$bin/coronet" backup verify "$repository"
time "$bin/coronet" restore "$repository" --only default --into copy --rate 0
time "$bin/coronet" restore "$repository" --only default --into copy --rate 0
