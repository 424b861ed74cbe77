#!/usr/bin/env bash
# Lets one of three local nodes fail in three ways: stopped under load, away during writes, and back
# with an empty disk. Takes about a minute on an otherwise idle machine.
#
#   perf/failure/run.sh            writes perf/results/<date>-failure.md
#
# Environment variables: KEYS (100000, of 1 KiB), SCRATCH (a directory on the disk to measure), PORT
# (15920, up to PORT + 22 are used), PROFILE (dist), OUT (the result file), CARGO_TARGET_DIR. Existing
# binaries are not rebuilt.
set -euo pipefail
cd "$(dirname "$0")/../.."

KEYS=${KEYS:-100000}
PORT=${PORT:-15920}
PROFILE=${PROFILE:-dist}
OUT=${OUT:-perf/results/$(date +%F)-failure.md}
target=${CARGO_TARGET_DIR:-target}/$PROFILE
if [ ! -x "$target/coronetd" ] || [ ! -x "$target/coronet" ]; then
  cargo build --profile "${PROFILE/debug/dev}" --workspace --bins
fi
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-failure.XXXXXX)
pids=()
kill_node() { { kill -9 "${pids[$1]}" && wait "${pids[$1]}"; } 2>/dev/null || true; unset "pids[$1]"; }
trap 'for node in "${!pids[@]}"; do kill_node "$node"; done; rm -rf "$scratch"' EXIT

# address NODE [OFFSET]
address() { echo "127.0.0.1:$((PORT + 10 * $1 + ${2:-0}))"; }
at() { local node=$1; shift; "$target/coronet" --addr "$(address "$node")" "$@"; }

start_node() {
  CORONET_CLUSTER_INITIAL_NODES=$(address 0 1),$(address 1 1),$(address 2 1) \
    CORONET_LISTEN_PEERS=$(address "$1" 1) CORONET_LISTEN_HTTP=$(address "$1" 2) \
    CORONET_CLUSTER_RACK=rack-$1 taskset -c $(($1 % $(nproc))) "$target/coronetd" \
    --data-dir "$scratch/$1" --listen "$(address "$1")" --cores 1 >>"$scratch/log" 2>&1 &
  pids[$1]=$!
}

# wait_for COMMAND...: sets `waited` to the seconds until the command succeeds.
wait_for() {
  local since=$EPOCHREALTIME
  for _ in $(seq 1500); do
    if "$@" >/dev/null 2>&1; then
      waited=$(awk "BEGIN { printf \"%.1f\", $EPOCHREALTIME - $since }")
      return
    fi
    sleep 0.2
  done
  echo "timed out: $*"; tail "$scratch/log"; exit 1
}

# A listing with R = 1 reads the node's own copies, once they are complete.
own_keys() {
  python3 -c 'import sys, json, urllib.request as http
count, cursor = 0, ""
while cursor is not None:
    url = f"http://{sys.argv[1]}/kv?prefix=bench:&limit=10000" + (cursor and f"&cursor={cursor}")
    page = json.load(http.urlopen(http.Request(url, headers={"R": "1"})))
    count, cursor = count + len(page["keys"]), page.get("cursor")
print(count)' "$(address 2 2)"
}
has_all_keys() { [ "$(own_keys)" = "$KEYS" ]; }
bench() { at 0 bench --quiet --json --keys "$KEYS" --strict --r 2 --w 2 "$@"; }

for node in 0 1 2; do start_node "$node"; done
for node in 0 1 2; do wait_for at "$node" put probe x --w all --strict; done

kill_node 2
sleep 1
bench --load-only >/dev/null
start_node 2
wait_for has_all_keys
missed=$waited

sleep 3
bench --connections 12 --depth 1 --seconds 14 >"$scratch/stopped.json" &
load=$!
sleep 4
kill -STOP "${pids[2]}"
sleep 6
kill -CONT "${pids[2]}"
wait "$load"

kill_node 2
rm -rf "$scratch"/2/gen-*
start_node 2
wait_for grep -q 'all partitions are rebuilt' "$scratch/log"
kill_node 0
kill_node 1

tee "$OUT" <<END
# One of three nodes fails

$(cd perf && python3 -c 'import machine as m; print(f"{m.processor()}; {m.build()}")'); profile $PROFILE;
\`perf/failure/run.sh\`. N = 3, strict R = W = 2, $KEYS keys of 1 KiB.

- Away while all keys are written: it lists all of them $missed s after its start.
- Empty disk: rebuilt $waited s after its start; with the other nodes killed it lists $(own_keys) keys.

Stopped by SIGSTOP from second 4 to 10, under 90 % reads on 12 connections. The four connections to the stopped node wait
for it; unlike the client library, the generator repeats no request elsewhere.

| second | requests/s | failed | GET p99, ms | PUT p99, ms |
|---|---|---|---|---|
$(python3 -c 'import json, sys
for s in json.load(sys.stdin)["series"][:14]:
    get, put = (s["ops"].get(op, {}).get("p99_us", float("nan")) / 1000 for op in ("get", "put"))
    print("| %.0f | %.0f | %d | %.1f | %.1f |" % (s["at"], s["throughput"], s["errors"], get, put))' <"$scratch/stopped.json")
END
