#!/usr/bin/env bash
# Checks the benchmark tool itself: its latencies beside those of redis-benchmark, its verdict on two
# runs of one binary, its own cost, and what it reports when a node is killed. Takes about 90 seconds
# on an otherwise idle machine with two CPUs. Exits with 1 if a check is missed.
#
#   perf/bench/run.sh            writes perf/results/bench.md, and a page as .html beside it
#
# Environment variables: PAIRS (15 turns of the two tools), SCRATCH (a directory on the disk to
# measure), PORT (15820, up to PORT + 52 are used), PROFILE (dist; use debug to try the script), OUT
# (the result file), CARGO_TARGET_DIR. Existing binaries are not rebuilt.
set -euo pipefail
cd "$(dirname "$0")/../.."

PAIRS=${PAIRS:-15}
PORT=${PORT:-15820}
PROFILE=${PROFILE:-dist}
OUT=${OUT:-perf/results/bench.md}
RESP_PORT=$((PORT + 5))

for tool in python3 redis-benchmark taskset; do
  command -v "$tool" >/dev/null || { echo "$tool is needed"; exit 1; }
done
target=${CARGO_TARGET_DIR:-target}/$PROFILE
if [ ! -x "$target/coronetd" ] || [ ! -x "$target/coronet" ]; then
  [ "$PROFILE" = debug ] && flags=() || flags=(--profile "$PROFILE")
  cargo build "${flags[@]}" -p coronet-server -p coronet-tools --bin coronetd --bin coronet
fi
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-bench.XXXXXX)
mkdir -p "$(dirname "$OUT")"
server=

stop() {
  if [ -n "$server" ]; then
    kill "$server" 2>/dev/null || true
    wait "$server" 2>/dev/null || true
    server=
  fi
}
trap 'stop; rm -rf "$scratch"' EXIT

# start COMMAND...: starts nodes on PORT and waits until all of them store a write.
start() {
  export CORONET_ADDR=127.0.0.1:$PORT
  "$@" --port "$PORT" --data-dir "$scratch/data-$PORT" >"$scratch/log" 2>&1 &
  server=$!
  for _ in $(seq 200); do
    "$target/coronet" put probe x --w all --strict >/dev/null 2>&1 && return
    kill -0 "$server" 2>/dev/null || break
    sleep 0.1
  done
  echo "the nodes did not start:"; cat "$scratch/log"; exit 1
}
start_one() { start taskset -c 0 "$target/coronetd" dev --resp "$RESP_PORT"; }

# bench NAME ARGS...: appends a run to NAME.json. The keys are those of redis-benchmark.
bench() {
  local name=$1; shift
  "$target/coronet" bench --json --quiet --prefix key: --yes --key-size 16 --keys 10000 \
    --value-size 1000 "$@" >>"$scratch/$name.json"
}
peer() { taskset -c 1 redis-benchmark -h 127.0.0.1 -p "$RESP_PORT" -r 10000 -d 1000 --csv "$@" 2>/dev/null; }
resp=(--resp "127.0.0.1:$RESP_PORT" --pin 1)

start_one
bench fill --load-only

echo "== two sets of runs of one binary, in turn"
for _ in 1 2 3 4 5; do
  for side in a b; do bench "$side" --workload c --pin 1 --warmup 0.2 --seconds 1; done
done
"$target/coronet" bench compare "$scratch/a.json" "$scratch/b.json" >"$scratch/compare.txt" || true

echo "== overhead"
bench single --workload c --pin 1 --depth 1 --seconds 2
bench open --workload c --pin 1 --rate 5000 --seconds 3

echo "== one request at a time, in turn with redis-benchmark"
for _ in $(seq "$PAIRS"); do
  bench get "${resp[@]}" --connections 1 --depth 1 --read-percent 100 --requests 5000
  peer -c 1 -t get -n 5000 >>"$scratch/peer.csv"
done
# Both write at the same time: the p99 of the disk changes tenfold from one second to the next.
for _ in $(seq "$PAIRS"); do
  bench put "${resp[@]}" --connections 1 --depth 1 --read-percent 0 --requests 3000 &
  peer -c 1 -t set -n 3000 >>"$scratch/peer.csv"
  wait $!
done

under_failure=(--workload b --connections 12 --depth 2 --seconds 10 --interval 0.5)
echo "== one node, killed after 3 s and started again 2 s later"
bench one "${under_failure[@]}" --pin 1 &
load=$!
sleep 3
{ kill -9 "$server"; stop; } 2>/dev/null
sleep 2
start_one
wait "$load"
stop

echo "== three nodes, one killed after 5 s"
PORT=$((PORT + 30))
start "$target/coronetd" dev --nodes 3
sleep 2  # until gossip has brought the placement to every node
bench fill --load-only --w all --depth 2
bench three "${under_failure[@]}" --check --html "${OUT%.md}.html" &
load=$!
sleep 5
kill -9 "$(cut -d' ' -f2 "/proc/$server/task/$server/children")"
wait "$load"
stop

python3 perf/bench/table.py "$scratch" "$OUT" "$PROFILE"
