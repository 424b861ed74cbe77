#!/usr/bin/env bash
# Tests the lab's prediction: runs `coronet lab --quick`, loads a node with default settings, applies
# the command that the lab printed while that node runs, and sends it the same workload. Takes about
# six minutes on two idle cores. Fails if a figure is more than 20 % off.
#
#   perf/lab/run.sh [FLAGS OF THE LAB]     writes perf/results/lab.{md,html,json}
#
# Environment variables: OBJECTIVE (--minimize writes --p99 10ms --space 1.3), ROUNDS (3, on the live
# node), SCRATCH (a directory on the disk to measure), PORT (22720, and the next two), PROFILE
# (release), OUT (the result files without suffix), CARGO_TARGET_DIR. Existing binaries are not
# rebuilt.
set -euo pipefail
cd "$(dirname "$0")/../.."

OBJECTIVE=${OBJECTIVE:---minimize writes --p99 10ms --space 1.3}
ROUNDS=${ROUNDS:-3}
PORT=${PORT:-22720}
PROFILE=${PROFILE:-release}
OUT=${OUT:-perf/results/lab}

command -v python3 >/dev/null || { echo "python3 is needed to read the results"; exit 1; }
target=${CARGO_TARGET_DIR:-target}/$PROFILE
if [ ! -x "$target/coronetd" ] || [ ! -x "$target/coronet" ]; then
  cargo build --profile "${PROFILE/debug/dev}" --workspace --bins
fi
PATH=$(realpath "$target"):$PATH
OUT=$(realpath "$OUT")
machine=$(cd perf && python3 -c 'import machine as m; print(f"{m.processor()}; {m.build()}")')
scratch=$(mktemp -d -p "${SCRATCH:-/var/tmp}" coronet-lab.XXXXXX)
node=
clean_up() {
  if [ -n "$node" ]; then kill "$node" && wait "$node" || true; fi
  rm -rf "$scratch"
}
trap clean_up EXIT
cd "$scratch"

# With exit code 8 no configuration fits the objective, and the closest one is checked.
SECONDS=0
coronet lab --quick --port "$PORT" $OBJECTIVE "$@" | tee lab.txt || [ $? = 8 ]
lab_seconds=$SECONDS
cp lab-results/lab.html "$OUT.html"
cp lab-results/results.json "$OUT.json"
experiment() {
  python3 -c "import json; print(json.load(open('lab-results/results.json'))['experiment']['$1'])"
}

CORONET_MEMORY_BLOCK_CACHE=$(experiment cache_bytes) \
  CORONET_LISTEN_PEERS=127.0.0.1:$((PORT + 1)) CORONET_LISTEN_HTTP=127.0.0.1:$((PORT + 2)) \
  coronetd dev --port "$PORT" --data-dir live >/dev/null &
node=$!
export CORONET_ADDR=127.0.0.1:$PORT
for _ in $(seq 300); do coronet ping >/dev/null 2>&1 && break; sleep 0.1; done

# Fills the node, and shows that the check fails with other settings.
coronet lab check | tee before.txt || [ $? = 8 ]
eval "$(grep -m 1 '^  coronet keyspace set' lab.txt | sed 's/set trial/set default/')"
status=0
coronet lab check --rounds "$ROUNDS" | tee after.txt || status=$?

cat >"$OUT.md" <<END
# The compaction lab and its prediction

$machine; profile $PROFILE; \`perf/lab/run.sh${*:+ $*}\`.

\`coronet lab --quick $OBJECTIVE\` took $lab_seconds s ([page]($(basename "$OUT").html)):

$(sed '/^page:/d; s/^./    &/' lab.txt)

A live node with default settings and the lab's block cache:

$(sed 's/^/    /' before.txt)

The same node after the lab's command, median of $ROUNDS rounds:

$(sed 's/^/    /' after.txt)
END
echo "the lab took $lab_seconds s; wrote $OUT.md"
exit "$status"
