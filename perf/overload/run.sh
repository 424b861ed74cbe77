#!/usr/bin/env bash
# Offers one node and three nodes ten times their peak rate, then half of it. A CPU quota holds the
# nodes down, so that one generator suffices. Takes about 2 min. Needs root, for the cgroups.
#
#   perf/overload/run.sh            writes perf/results/overload.md
#
# Environment variables: BIN (the directory of coronet and coronetd, target/dist), NODES ("1 3"),
# QUOTA (10, percent of a CPU per node), DEADLINE (2s), READ_PERCENT (90), SECONDS_EACH (15),
# CONNECTIONS (24), SCRATCH (a directory for the data), PORT (16920, and the 22 above it), OUT.
set -euo pipefail
cd "$(dirname "$0")/../.."

BIN=${BIN:-target/dist}
QUOTA=${QUOTA:-10}
DEADLINE=${DEADLINE:-2s}
SECONDS_EACH=${SECONDS_EACH:-15}
PORT=${PORT:-16920}
OUT=${OUT:-perf/results/overload.md}
PERIOD_US=20000
read -r node_cpu generator_cpu _ < <(cd perf/overload && python3 -Bc 'import sizes; print(*sizes.list_cpus())')

scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-overload.XXXXXX)
[ -d /sys/fs/cgroup/cpu ] && cgroup=/sys/fs/cgroup/cpu/coronet || cgroup=/sys/fs/cgroup/coronet
pids=()
stop_nodes() {
  for pid in "${pids[@]}"; do
    { kill -9 "$pid"; wait "$pid"; rmdir "$cgroup-$pid"; } 2>/dev/null || true
  done
  pids=()
}
trap 'stop_nodes; rm -rf "$scratch"' EXIT

# address NODE [OFFSET]
address() { echo "127.0.0.1:$((PORT + 10 * $1 + ${2:-0}))"; }

# start_nodes COUNT
start_nodes() {
  local node peers
  peers=$(for node in $(seq 0 $(($1 - 1))); do address "$node" 1; done | paste -sd,)
  for node in $(seq 0 $(($1 - 1))); do
    CORONET_CLUSTER_INITIAL_NODES=$peers CORONET_LISTEN_PEERS=$(address "$node" 1) \
      CORONET_LISTEN_HTTP=$(address "$node" 2) CORONET_CLUSTER_RACK=rack-$node taskset -c "$node_cpu" \
      "$BIN/coronetd" --data-dir "$scratch/data-$1-$node" --listen "$(address "$node")" --cores 1 \
      >>"$scratch/log" 2>&1 &
    pids+=($!)
  done
  for node in $(seq 0 $(($1 - 1))); do
    for _ in $(seq 300); do
      "$BIN/coronet" --addr "$(address "$node")" put probe x --w all --strict &>/dev/null && continue 2
      sleep 0.2
    done
    echo "the nodes did not start:"; tail "$scratch/log"; exit 1
  done
}

# limit_cpu PID
limit_cpu() {
  local group=$cgroup-$1 quota_us=$((PERIOD_US * QUOTA / 100))
  mkdir "$group"
  if [ -e "$group/cpu.max" ]; then
    echo "$quota_us $PERIOD_US" >"$group/cpu.max"
  else
    echo "$PERIOD_US" >"$group/cpu.cfs_period_us"
    echo "$quota_us" >"$group/cpu.cfs_quota_us"
  fi
  echo "$1" >"$group/cgroup.procs"
}

bench() {
  "$BIN/coronet" --addr "$(address 0)" bench --quiet --json --pin "$generator_cpu" --keys 10000 --strict \
    --connections "${CONNECTIONS:-24}" --read-percent "${READ_PERCENT:-90}" "$@"
}

# measure NAME OPTIONS...: exit code 5, no request has succeeded, is a result too.
measure() {
  local name=$1; shift
  bench --seconds "$SECONDS_EACH" "$@" >"$scratch/$name.json" || [ $? = 5 ]
  awk '/VmHWM/ { print $2 }' "/proc/${pids[0]}/status" >"$scratch/$name.kib"
}

for nodes in ${NODES:-1 3}; do
  start_nodes "$nodes"
  bench --load-only >/dev/null
  # First touches of memory would take a quarter of the quota, and go on through the whole run.
  READ_PERCENT=50 bench --depth 1024 --seconds 8 >/dev/null
  sleep 3
  for pid in "${pids[@]}"; do limit_cpu "$pid"; done
  measure "$nodes-peak" --depth 32 --warmup 2
  peak=$(python3 -c 'import json, sys; print(int(json.load(sys.stdin)["throughput"]))' <"$scratch/$nodes-peak.json")
  measure "$nodes-overload" --depth 1024 --deadline "$DEADLINE" --rate $((10 * peak))
  measure "$nodes-recovery" --depth 1024 --deadline "$DEADLINE" --rate $((peak / 2))
  stop_nodes
done
python3 perf/overload/table.py "$scratch" "$QUOTA % of a CPU per node, deadline $DEADLINE" | tee "$OUT"
