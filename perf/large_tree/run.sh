#!/usr/bin/env bash
# Fills a node with one core with values of 100 bytes, then measures its start time, its memory, and
# latency with and without compactions. Needs twice the size in free disk space.
#
#   perf/large_tree/run.sh [GB]        size of the SSTables, default 40; writes perf/results/large_tree.md
#
# Environment variables: CACHE (1GiB), RATE (requests per second, 5000), SECONDS_EACH (30), SCRATCH (a
# directory on the disk to measure), PORT (14720), BIN (a directory with coronet and coronetd;
# without it they are built).
#
# The keys of each partition arrive in order. With CORONET_PARTITIONS=16 few SSTables overlap, so the load is
# faster and a read probes fewer filters than with the default.
set -euo pipefail
cd "$(dirname "$0")/../.."

PORT=${PORT:-14720}
RATE=${RATE:-5000}
SECONDS_EACH=${SECONDS_EACH:-30}
# With key and causal metadata an entry takes about 190 bytes.
keys=$(python3 -c 'import sys; print(int(float(sys.argv[1]) * 1e9 / 190))' "${1:-40}")
if [ -z "${BIN:-}" ]; then
  cargo build --profile dist -p coronet-server -p coronet-tools --bin coronetd --bin coronet
  BIN=${CARGO_TARGET_DIR:-target}/dist
fi
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-perf.XXXXXX)
server=

coronet() { "$BIN/coronet" --addr "127.0.0.1:$PORT" "$@"; }
counter() { coronet stats --json | grep -o "\"engine\.$1\":[0-9]*" | cut -d: -f2; }
row() { echo "| $1 | $2 |" | tee -a "$scratch/table"; }

stop() {
  [ -n "$server" ] || return 0
  kill "$server" 2>/dev/null || true
  wait "$server" || true
  server=
}
trap 'stop; rm -rf "$scratch"' EXIT

start() {
  : >"$scratch/log"
  CORONET_MEMORY_BLOCK_CACHE=${CACHE:-1GiB} "$BIN/coronetd" --data-dir "$scratch/data" \
    --listen "127.0.0.1:$PORT" --cores 1 --control-core shared >"$scratch/log" 2>&1 &
  server=$!
  until grep -q ' ready: ' "$scratch/log"; do
    kill -0 "$server" 2>/dev/null || { cat "$scratch/log"; exit 1; }
    sleep 0.01
  done
}

bench() { coronet bench --json --quiet --pin 1 --keys "$keys" --value-size 100 "$@"; }

# memory WHEN
memory() {
  row "resident memory $1" "$(awk '/VmRSS/ { print int($2 / 1024) }' "/proc/$server/status") MiB"
  row "of that, indexes and filters" "$(($(counter table_memory_bytes) >> 20)) MiB"
}

# latency WHEN: an open loop of 90 % reads, and the bytes that compactions wrote meanwhile.
latency() {
  local before p99
  before=$(counter compaction_write_bytes)
  p99=$(bench --rate "$RATE" --seconds "$SECONDS_EACH" | python3 -c '
import json, sys
result = json.load(sys.stdin)
get, put = (result[operation]["response_us"]["p99"] for operation in ("get", "put"))
print(f"GET {get:.0f} us, PUT {put:.0f} us, errors", result["errors"] or 0)')
  row "p99 at $RATE/s $1" "$p99; $((($(counter compaction_write_bytes) - before) >> 20)) MiB compacted"
}

start
SECONDS=0
bench --load-only --durability buffered >/dev/null
while [ "$(counter compaction_debt_bytes)" -gt 0 ]; do sleep 1; done
row "$keys keys" "$(($(counter table_bytes) >> 20)) MiB in SSTables"
row --- ---
row "load, with its compactions" "$SECONDS s; write amplification $(counter write_amplification_percent) %"
memory "after the load"
stop
# The kernel closes the sockets of an io_uring shortly after the process has ended.
sleep 1
started=$(date +%s%3N)
start
row "start" "$(($(date +%s%3N) - started)) ms"
memory "after the start"
latency "with a cold cache"
latency "at rest"
# A first level of half the size moves data down through all levels.
bench --read-percent 0 --durability buffered --seconds "$SECONDS_EACH" >/dev/null
coronet keyspace set default --compaction 'leveled(level0=1,level1=128MiB)' >/dev/null
latency "during compactions"
memory "at the end"
python3 -B perf/record.py large_tree "One core with a large tree" \
  "${CORONET_PARTITIONS:+CORONET_PARTITIONS=$CORONET_PARTITIONS }perf/large_tree/run.sh $*" <"$scratch/table"
