#!/usr/bin/env bash
# Runs soak seeds of the simulator on one core, and writes their totals to perf/results/soak.md.
#
#   perf/soak/run.sh FIRST..END [MINUTES]        60 minutes; choose seeds that have not run yet
#
# BIN (target/sim) has coronet-sim. A run with a violation is recorded too, and fails.
set -euo pipefail
cd "$(dirname "$0")/../.."

seeds=${1:?use perf/soak/run.sh FIRST..END [MINUTES]}
simulator=${BIN:-target/sim}/coronet-sim
[ -x "$simulator" ] || { echo "$simulator is missing: run cargo build --profile sim --bin coronet-sim" >&2; exit 1; }
log=$(mktemp)
trap 'rm "$log"' EXIT

status=0
"$simulator" --soak --seeds "$seeds" --minutes "${2:-60}" | tee "$log" || status=$?
[ -s "$log" ] || exit "$status"
tail -n 1 "$log" | python3 -B perf/record.py soak "Soak run of the simulator" "perf/soak/run.sh $*"
exit "$status"
