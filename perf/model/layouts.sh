#!/bin/bash
# Records the simulated peak of three nodes at the default layouts, and with all 16 CPUs for data.
#
#   perf/model/layouts.sh COSTS.json [DIR]        writes perf/results/layouts.md
#
# COSTS.json is the output of run.py; DIR (target/release) has coronet. All times are virtual.
set -euo pipefail

costs=${1:?use perf/model/layouts.sh COSTS.json [DIR]}
coronet=${2:-target/release}/coronet

table=$(mktemp)
trap 'rm "$table"' EXIT

# Only the first run prints the head of the table.
lines=3
for words in '--cpus 2' '--cpus 4' '--cpus 8' '--cpus 16' \
    '--data-cores 16 --control-cores 1 --shared' '--data-cores 16 --control-cores 16 --shared'; do
    read -ra layout <<<"$words"
    "$coronet" sim load --costs "$costs" --depth 32 --millis 100 "${layout[@]}" |
        tail -n "$lines" | sed "s/^| calm /| \`$words\` /; s/^| window /| layout /"
    lines=1
done | tee "$table"
python3 -B "$(dirname "$0")/../record.py" layouts "Peak rate of three nodes by layout, simulated" \
    "perf/model/layouts.sh $*" <"$table"
