#!/usr/bin/env bash
# Measures a node with one core: GET latency at half load during compactions, and CPU usage when
# idle. Takes about three minutes on an otherwise idle machine. For throughput and CPU per request,
# see perf/peers.
#
#   perf/single_node/run.sh            writes perf/results/single_node.md
#
# Environment variables: ROUNDS (3), SECONDS_EACH (6), SCRATCH (a directory on the disk to measure),
# SERVER_CPU (0), LOAD_CPU (1), PORT (14720).
set -euo pipefail
cd "$(dirname "$0")/../.."

ROUNDS=${ROUNDS:-3}
SECONDS_EACH=${SECONDS_EACH:-6}
SERVER_CPU=${SERVER_CPU:-0}
LOAD_CPU=${LOAD_CPU:-1}
PORT=${PORT:-14720}
CONNECTIONS=50
DEPTH=16
KEYS=100000
SIZE=1024

command -v python3 >/dev/null || { apt-get update -qq; apt-get install -y -qq python3; }
[ "$(nproc)" -ge 2 ] || { echo "two processors are needed: one for the server, one for the load"; exit 1; }

# A single command builds shared dependencies with the same features for both packages.
cargo build --profile dist -p coronet-server -p coronet-tools --bin coronetd --bin coronet --example bare_responder
target=${CARGO_TARGET_DIR:-target}
coronet=$target/dist/coronet
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-perf.XXXXXX)
out=$scratch/results
mkdir "$out"
server=
# By default coronetd has one data core, which also runs the control core.
export CORONET_LISTEN_PEERS=127.0.0.1:$((PORT + 1)) CORONET_LISTEN_HTTP=127.0.0.1:$((PORT + 2))

answers() { (exec 3<>"/dev/tcp/127.0.0.1/$PORT") 2>/dev/null; }

# Stops the server and waits until its port is free. The kernel closes the sockets of an io_uring
# shortly after the process has ended.
stop() {
  if [ -n "$server" ]; then
    kill "$server" 2>/dev/null || true
    wait "$server" 2>/dev/null || true
    server=
    for _ in $(seq 200); do
      answers || break
      sleep 0.05
    done
  fi
}
trap 'stop; rm -rf "$scratch"' EXIT

# start NAME COMMAND...: starts a server on SERVER_CPU and waits until it accepts connections.
start() {
  local name=$1; shift
  taskset -c "$SERVER_CPU" "$@" >"$scratch/$name.log" 2>&1 &
  server=$!
  for _ in $(seq 200); do
    if answers; then return; fi
    kill -0 "$server" 2>/dev/null || break
    sleep 0.05
  done
  echo "$name did not start:"; cat "$scratch/$name.log"; exit 1
}

start_coronet() { rm -rf "$scratch/data"; start coronetd "$target/dist/coronetd" dev --data-dir "$scratch/data" --port "$PORT"; }
# The responder uses the request and reply sizes of coronetd in the run with reads only.
start_bare() {
  read -r request reply < <(python3 perf/single_node/table.py sizes "$out/half-quiet-1.json")
  raw=(--raw "127.0.0.1:$PORT" --raw-request "$request" --raw-reply "$reply")
  start bare "$target/dist/examples/bare_responder" "$PORT" "$request" "$reply"
}

# bench FILE ARGS...: runs the load generator and writes its result to FILE.
bench() {
  local file=$1; shift
  "$coronet" --addr "127.0.0.1:$PORT" bench --json --quiet --pin "$LOAD_CPU" --server-pid "$server" \
    --connections "$CONNECTIONS" --depth "$DEPTH" --keys "$KEYS" --value-size "$SIZE" "$@" >"$out/$file.json"
  python3 perf/single_node/table.py line "$out/$file.json"
}

# An open loop sends each request in a message of its own, which costs the server more than the
# batches of a closed loop at its peak. A quarter of the peak without pipelining therefore uses
# about half of the server's core; the table shows the exact share.
echo "== 90 % reads and 10 % durable writes without pipelining, then at half load with compactions"
start_coronet
DEPTH=1 bench "single-coronet-1" --load --read-percent 90 --warmup 4 --seconds "$SECONDS_EACH"
rate=$(python3 perf/single_node/table.py half "$out")
for round in $(seq "$ROUNDS"); do
  # Writes at full speed leave compaction debt, which is processed during the measurement.
  bench "churn-coronet-$round" --durability durable --read-percent 0 --warmup 1 --seconds 5
  bench "half-compaction-$round" --read-percent 90 --warmup 0 --seconds 10 --rate "$rate"
  bench "churn-again-$round" --durability durable --read-percent 0 --warmup 0 --seconds 4
  # The same load as a closed loop with few connections, which does not depend on the generator's
  # timer.
  CONNECTIONS=8 DEPTH=1 bench "half-closed-$round" --read-percent 90 --warmup 0 --seconds 4
  bench "half-quiet-$round" --read-percent 100 --warmup 2 --seconds "$SECONDS_EACH" --rate "$rate"
done

echo "== idle for 10 s"
sleep 2
ticks() { sed 's/.*) //' "/proc/$server/stat" | awk '{print $12 + $13}'; }
before=$(ticks); sleep 10; after=$(ticks)
echo $(( (after - before) * 1000 / $(getconf CLK_TCK) )) >"$out/idle_ms"
stop
# The baseline: latency of scheduler, network and generator at the same rate.
start_bare
for round in $(seq "$ROUNDS"); do
  bench "half-bare-$round" "${raw[@]}" --read-percent 100 --warmup 2 --seconds "$SECONDS_EACH" --rate "$rate"
done
stop

mkdir -p perf/results
python3 perf/single_node/table.py write "$out" "perf/results/single_node.md"
