#!/usr/bin/env bash
# Measures the CPU time of a cached GET of 1 KiB over the binary protocol, RESP and HTTP, beside
# Redis: 50 connections x 16 requests, servers on one core. Takes about 75 s on an otherwise idle
# machine. Needs redis-server, redis-cli, wrk and python3.
#
#   perf/front_ends/run.sh            writes perf/results/front_ends.md
#
# Environment variables: ROUNDS (3), SECONDS_EACH (3), KEYS (100000), SERVER_CPU (0), LOAD_CPU (1),
# SCRATCH (a directory for the data), PORT (24720, and the 20 above it), PROFILE (dist; use debug
# to try the script), OUT (the result file), CARGO_TARGET_DIR. Existing binaries are not rebuilt.
set -euo pipefail
cd "$(dirname "$0")/../.."

ROUNDS=${ROUNDS:-3}
SECONDS_EACH=${SECONDS_EACH:-3}
KEYS=${KEYS:-100000}
SERVER_CPU=${SERVER_CPU:-0}
LOAD_CPU=${LOAD_CPU:-1}
PORT=${PORT:-24720}
PROFILE=${PROFILE:-dist}
OUT=${OUT:-perf/results/front_ends.md}

for tool in redis-server redis-cli wrk python3; do
  command -v "$tool" >/dev/null || { echo "$tool is needed: install it"; exit 1; }
done
target=${CARGO_TARGET_DIR:-target}/$PROFILE
if [ ! -x "$target/coronetd" ] || [ ! -x "$target/coronet" ]; then
  [ "$PROFILE" = debug ] && flags=() || flags=(--profile "$PROFILE")
  cargo build "${flags[@]}" -p coronet-server -p coronet-tools --bin coronetd --bin coronet
fi
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-front-ends.XXXXXX)
servers=()
trap 'kill "${servers[@]}" 2>/dev/null || true; wait; rm -rf "$scratch"' EXIT

# start RESP_PORT COMMAND...: starts a server, waits until it answers, and sets `server` to its pid.
start() {
  local port=$1; shift
  taskset -c "$SERVER_CPU" "$@" >"$scratch/$port.log" 2>&1 &
  server=$!
  servers+=("$server")
  for _ in $(seq 300); do
    if redis-cli -p "$port" ping >/dev/null 2>&1; then return; fi
    sleep 0.1
  done
  echo "$1 did not start:"; cat "$scratch/$port.log"; exit 1
}
start_node() { start $(($1 + 3)) "$target/coronetd" dev --data-dir "$scratch/data-$1" --port "$1" --resp $(($1 + 3)); }

bench() {
  "$target/coronet" --addr "127.0.0.1:$PORT" bench --json --quiet --pin "$LOAD_CPU" \
    --connections 50 --depth 16 --keys "$KEYS" --value-size 1024 --read-percent 100 "$@"
}
ticks() { sed 's/.*) //' "/proc/$1/stat" | awk '{print $12 + $13}'; }
# http ACCEPT SECONDS: prints the fields that table.py reads from the results of `bench`.
http() {
  local before requests
  before=$(ticks "$http_node")
  requests=$(taskset -c "$LOAD_CPU" wrk -t 1 -c 50 -d "$2" -H "Accept: $1" -s perf/front_ends/pipeline.lua \
    "http://127.0.0.1:$((PORT + 12))" -- "$KEYS" | sed -n 's/^successful //p')
  [ -n "$requests" ] || { echo "HTTP requests have failed" >&2; exit 1; }
  local nanos=$((($(ticks "$http_node") - before) * 1000000000 / $(getconf CLK_TCK) / requests))
  echo "{\"throughput\": $((requests / $2)), \"server\": {\"micros_per_request\": ${nanos}e-3}}"
}

# wrk has keys and text values of its own. They go to a second node, so that both hold equally much.
start_node "$PORT"; node=$server
start_node $((PORT + 10)); http_node=$server
start $((PORT + 20)) redis-server --port $((PORT + 20)) --bind 127.0.0.1 --dir "$scratch" --save ''; redis=$server
python3 -c "
import os
for n in range($KEYS): print(f'SET key-{n:020} {os.urandom(512).hex()}')" |
  redis-cli -p $((PORT + 13)) --pipe >/dev/null
bench --load --warmup 0 --seconds 3 >/dev/null
bench --resp "127.0.0.1:$((PORT + 20))" --load-only >/dev/null
http application/json 3 >/dev/null

timed=(--warmup 1 --seconds "$SECONDS_EACH")
for round in $(seq "$ROUNDS"); do
  echo "== round $round of $ROUNDS"
  bench "${timed[@]}" --server-pid "$node" >"$scratch/binary-$round.json"
  bench "${timed[@]}" --server-pid "$node" --resp "127.0.0.1:$((PORT + 3))" >"$scratch/resp-$round.json"
  bench "${timed[@]}" --server-pid "$redis" --resp "127.0.0.1:$((PORT + 20))" >"$scratch/redis-$round.json"
  http application/json 1 >/dev/null # the same warm-up as for the others
  http application/json "$SECONDS_EACH" >"$scratch/json-$round.json"
  http application/octet-stream "$SECONDS_EACH" >"$scratch/raw-$round.json"
done
python3 perf/front_ends/table.py "$scratch" "$KEYS keys, $ROUNDS rounds of $SECONDS_EACH s, $PROFILE build" | tee "$OUT"
