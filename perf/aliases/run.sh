#!/usr/bin/env bash
# Counts the instructions per response of the two ways to keep a field's old name. Needs valgrind.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
rustc --edition 2024 -O -o "$work/main" "$(dirname "$0")/main.rs"
for way in new-name alias second-field; do
  valgrind --quiet --tool=callgrind --callgrind-out-file="$work/counts" "$work/main" "$way"
  awk -v way="$way" '/^summary:/ { printf "%s: %d\n", way, $2 / 1000000 }' "$work/counts"
done
