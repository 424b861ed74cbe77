#!/usr/bin/env bash
# Measures the cost of quorums on three local nodes: strict reads and writes with (R, W) = (1, 1),
# (2, 2), (3, 1) and (1, 3). Reports throughput, latency, and CPU seconds of all nodes per million
# requests. Takes about four minutes on an otherwise idle machine.
#
#   perf/cluster/run.sh            writes perf/results/cluster.md
#
# Environment variables: ROUNDS (3), SECONDS_EACH (5), CONNECTIONS (24), DEPTH (8), KEYS (50000),
# SIZE (1024), DURABILITY (durable), SCRATCH (a directory on the disk to measure), PORT (15720;
# nodes 2 and 3 use PORT + 10 and PORT + 20), PROFILE (dist; use debug to try the script), OUT (the
# result file), CARGO_TARGET_DIR. Existing binaries are not rebuilt.
set -euo pipefail
cd "$(dirname "$0")/../.."

ROUNDS=${ROUNDS:-3}
SECONDS_EACH=${SECONDS_EACH:-5}
CONNECTIONS=${CONNECTIONS:-24}
DEPTH=${DEPTH:-8}
KEYS=${KEYS:-50000}
SIZE=${SIZE:-1024}
DURABILITY=${DURABILITY:-durable}
PORT=${PORT:-15720}
PROFILE=${PROFILE:-dist}
OUT=${OUT:-perf/results/cluster.md}
SETTINGS="1,1 2,2 3,1 1,3"

command -v python3 >/dev/null || { echo "python3 is needed for the table"; exit 1; }
target=${CARGO_TARGET_DIR:-target}/$PROFILE
if [ ! -x "$target/coronetd" ] || [ ! -x "$target/coronet" ]; then
  [ "$PROFILE" = debug ] && flags=() || flags=(--profile "$PROFILE")
  # A single command builds shared dependencies with the same features for both packages.
  cargo build "${flags[@]}" -p coronet-server -p coronet-tools --bin coronetd --bin coronet
fi
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-cluster.XXXXXX)
results=$scratch/results
mkdir "$results"
cluster=

# Stops the parent process of the nodes, which stops them, and waits for it.
stop() {
  if [ -n "$cluster" ]; then
    kill "$cluster" 2>/dev/null || true
    wait "$cluster" 2>/dev/null || true
    cluster=
  fi
}
trap 'stop; rm -rf "$scratch"' EXIT

# Starts three nodes with empty data directories; sets `nodes` to their process ids, separated by
# commas.
start() {
  rm -rf "$scratch/data"
  "$target/coronetd" dev --nodes 3 --data-dir "$scratch/data" --port "$PORT" >"$scratch/log" 2>&1 &
  cluster=$!
  for _ in $(seq 300); do
    if grep -q "nodes serve" "$scratch/log"; then
      nodes=$(tr -s ' ' '\n' <"/proc/$cluster/task/$cluster/children" | grep . | paste -sd,)
      return
    fi
    kill -0 "$cluster" 2>/dev/null || break
    sleep 0.1
  done
  echo "the cluster did not start:"; cat "$scratch/log"; exit 1
}

# bench FILE ARGS...: runs the load generator and writes its result to FILE.
bench() {
  local file=$1; shift
  "$target/coronet" --addr "127.0.0.1:$PORT" bench --json --quiet --strict --server-pid "$nodes" \
    --connections "$CONNECTIONS" --depth "$DEPTH" --keys "$KEYS" --value-size "$SIZE" "$@" \
    >"$results/$file.json"
  python3 perf/single_node/table.py line "$results/$file.json"
}

# Waits until the nodes are connected, then stores each key on all replicas.
load() {
  for _ in $(seq 100); do
    if "$target/coronet" --addr "127.0.0.1:$PORT" put probe x --w all --strict >/dev/null 2>&1; then
      bench fill --load-only --w all --durability "$DURABILITY" >/dev/null
      rm "$results/fill.json"
      return
    fi
    sleep 0.2
  done
  echo "the nodes did not meet:"; cat "$scratch/log"; exit 1
}

for round in $(seq "$ROUNDS"); do
  echo "== round $round of $ROUNDS"
  start
  load
  for setting in $SETTINGS; do
    quorum=(--r "${setting%,*}" --w "${setting#*,}" --durability "$DURABILITY")
    bench "get-$setting-$round" --read-percent 100 --warmup 1 --seconds "$SECONDS_EACH" "${quorum[@]}"
    bench "put-$setting-$round" --read-percent 0 --warmup 1 --seconds "$SECONDS_EACH" "${quorum[@]}"
    bench "mix-$setting-$round" --read-percent 90 --warmup 1 --seconds "$SECONDS_EACH" "${quorum[@]}"
  done
  stop
done

facts="$CONNECTIONS connections x $DEPTH deep, $KEYS keys, $SIZE byte values, $DURABILITY writes"
python3 perf/cluster/table.py "$results" "$OUT" "$facts, $ROUNDS rounds of $SECONDS_EACH s, $PROFILE build"
