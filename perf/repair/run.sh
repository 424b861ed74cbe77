#!/usr/bin/env bash
# Measures anti-entropy on three local nodes: the repair of 0, 100, 10000 and 1 % of the keys and of an
# empty disk, then the write throughput with and without it. Needs about 6 times the data on disk.
#
#   perf/repair/run.sh [MB]        MB of data per node (10000); writes perf/results/repair.md
#
# Environment variables: BIN (target/dist; has coronet and coronetd), DIFFERENCES (numbers of keys),
# LOAD_RATE (1000 requests/s beside a repair), REPAIR_RATE (256MiB), ROUNDS (3) of WRITE_SECONDS (60)
# for the throughput, SCRATCH (a directory on the disk to measure), PORT (15950, up to PORT + 22 are
# used), OUT (the result file). The nodes inherit settings such as CORONET_PARTITIONS.
set -euo pipefail
cd "$(dirname "$0")/../.."

KEYS=$((${1:-10000} * 1000))
BIN=${BIN:-target/dist}
DIFFERENCES=${DIFFERENCES:-$(printf '%s\n' 0 100 10000 $((KEYS / 100)) | sort -nu)}
LOAD_RATE=${LOAD_RATE:-1000}
REPAIR_RATE=${REPAIR_RATE:-256MiB}
ROUNDS=${ROUNDS:-3}
WRITE_SECONDS=${WRITE_SECONDS:-60}
PORT=${PORT:-15950}
OUT=${OUT:-perf/results/repair.md}
if [ ! -x "$BIN/coronetd" ] || [ ! -x "$BIN/coronet" ]; then
  echo "no binaries in $BIN: set BIN, or run cargo build --profile dist --workspace --bins" >&2
  exit 1
fi
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-repair.XXXXXX)
pids=()
trap '{ kill -9 $(jobs -p); wait; } 2>/dev/null || true; rm -rf "$scratch"' EXIT

# address NODE [OFFSET]
address() { echo "127.0.0.1:$((PORT + 10 * $1 + ${2:-0}))"; }
at() { local node=$1; shift; "$BIN/coronet" --addr "$(address "$node")" "$@"; }
bench=("$BIN/coronet" --addr "$(address 0)" bench --quiet --json --strict --value-size 1000)
load=("${bench[@]}" --keyspace beside --keys 100)

# read_counter NODE NAME
read_counter() { at "$1" stats --json | python3 -c "import json, sys; print(json.load(sys.stdin)['$2'])"; }
is_zero() { [ "$(read_counter "$@")" = 0 ]; }

# Repeats a command until it succeeds, for at most two hours.
wait_for() {
  local deadline=$((SECONDS + 7200)) pid
  until "$@" >/dev/null 2>&1; do
    for pid in "${pids[@]}"; do kill -0 "$pid" || deadline=0; done
    if ((SECONDS > deadline)); then echo "failed: $*"; tail "$scratch/log"; exit 1; fi >&2
    sleep 0.2
  done
}

# start_nodes REPAIR_RATE
start_nodes() {
  local node
  for node in 0 1 2; do
    CORONET_CLUSTER_INITIAL_NODES=$(address 0 1),$(address 1 1),$(address 2 1) \
      CORONET_LISTEN_PEERS=$(address $node 1) CORONET_LISTEN_HTTP=$(address $node 2) \
      CORONET_CLUSTER_RACK=rack-$node CORONET_CLUSTER_REPAIR_RATE=$1 \
      taskset -c $((node % $(nproc))) "$BIN/coronetd" --data-dir "$scratch/$node" \
      --listen "$(address $node)" --cores 1 >>"$scratch/log" 2>&1 &
    pids[node]=$!
  done
  for node in 0 1 2; do wait_for at $node put probe x --w all --strict; done
}

stop_nodes() { kill "${pids[@]}"; wait "${pids[@]}"; }

# Waits for compactions, which would count as reads of the next repair.
settle_and_stop_nodes() {
  for node in 0 1 2; do wait_for is_zero $node engine.compaction_debt_bytes; done
  stop_nodes
}

# lose_writes KEYS: node 2 loses the last write of these keys, and no node has a hint for them.
lose_writes() {
  cp -al "$scratch/2" "$scratch/earlier"
  # Only SSTables and blob files are immutable.
  (cd "$scratch/2" && find . -type f ! -name '*.sst' ! -name '*.blob' \
    -exec cp --remove-destination {} "$scratch/earlier/{}" \;)
  # The node must not issue the dots of the lost writes again.
  rm -f "$scratch/earlier/clean_shutdown"
  start_nodes 0
  "${bench[@]}" --load-only --keys "$1" --w all >/dev/null
  settle_and_stop_nodes
  # The copy has then missed a run, but no cycle of collection.
  if [ -f "$scratch/2/horizon" ]; then cp "$scratch/2/horizon" "$scratch/earlier/"; fi
  rm -rf "$scratch/2"
  mv "$scratch/earlier" "$scratch/2"
}

sum_lines() { awk '{ sum += $1 } END { printf "%.0f\n", sum }'; }
count_read_bytes() { for pid in "${pids[@]}"; do sed -n 's/^read_bytes: //p' "/proc/$pid/io"; done | sum_lines; }
sum_counters() { for node in 0 1 2; do read_counter $node "$1"; done | sum_lines; }
count_sent_bytes() {
  for node in 0 1 2; do ss -Htin dst "$(address $node 1)"; done | grep -oP 'bytes_acked:\K\d+' | sum_lines
}

# A case is a number of keys, or "empty".
start_case() {
  case $1 in
    0) ;;
    empty) rm -rf "$scratch"/2/gen-* ;;
    *) lose_writes "$1" ;;
  esac
  start_nodes "$REPAIR_RATE"
}

repair_case() {
  if [ "$1" = empty ]; then wait_for is_zero 2 node.incomplete_partitions; else wait_for at 0 repair default; fi
}

# Runs a case twice: alone for bytes and time, then beside a load for its latency.
measure_case() {
  start_case "$1"
  local since=$EPOCHREALTIME read_before
  read_before=$(count_read_bytes)
  repair_case "$1"
  echo "$1 $since $EPOCHREALTIME $(count_sent_bytes) $(($(count_read_bytes) - read_before))" \
    "$(sum_counters cluster.repair_keys_repaired)" >>"$scratch/cases"
  settle_and_stop_nodes

  start_case "$1"
  "${load[@]}" --rate "$LOAD_RATE" --seconds 7200 >"$scratch/load-$1.json" &
  local load_pid=$!
  sleep 1
  repair_case "$1"
  kill -INT $load_pid
  wait $load_pid || [ $? = 130 ]
  settle_and_stop_nodes
}

# measure_writes NAME REPAIR_RATE
measure_writes() {
  start_nodes "$2"
  "${bench[@]}" --keys $KEYS --read-percent 0 --seconds "$WRITE_SECONDS" >>"$scratch/$1.json"
  echo "$(sum_counters cluster.repair_sessions) $(sum_counters cluster.repair_bytes)" >>"$scratch/$1.work"
  settle_and_stop_nodes
}

start_nodes 0
at 0 keyspace create beside >/dev/null
"${load[@]}" --load-only --w all >/dev/null
"${load[@]}" --rate "$LOAD_RATE" --seconds 3 >"$scratch/load-alone.json"
"${bench[@]}" --load-only --keys $KEYS --w all >/dev/null
settle_and_stop_nodes
for case in $DIFFERENCES empty; do
  echo "repairing: $case" >&2
  measure_case "$case"
done
for _ in $(seq "$ROUNDS"); do
  measure_writes off 0
  measure_writes on 16MiB
done

PYTHONPATH=perf python3 -B perf/repair/table.py "$scratch" "$KEYS keys of 1000 bytes, binaries \`$(basename "$BIN")\`, \
${CORONET_PARTITIONS:-1024} partitions, repair rate $REPAIR_RATE, load $LOAD_RATE requests/s, \
$ROUNDS rounds of $WRITE_SECONDS s" | tee "$OUT"
