#!/usr/bin/env bash
# Compares Coronet's storage engine with RocksDB and fjall: equal keys, values, memory, durability
# and CPU, one process per engine and workload. Writes a report, JSON and charts to perf/results.
# See README.md.
#
#   perf/engines/run.sh --quick        ten minutes, small data
#   perf/engines/run.sh                hours, several GiB of data per engine
#
#   --no-rocksdb   build without RocksDB, which needs C++, libclang and up to an hour on two cores
#
# Other options are passed to the program, for example --engines coronet,fjall or --workloads
# fillrandom,overwrite; `engines run --help` lists them. Environment variables: CPU (0), SCRATCH
# (/var/tmp; a directory on the disk to measure), OUT (path of the results without extension).
set -euo pipefail
cd "$(dirname "$0")"

CPU=${CPU:-0}
SCRATCH=${SCRATCH:-/var/tmp}
quick=full
build=()
args=()
for argument in "$@"; do
  case $argument in
    --quick) quick=quick; args+=("$argument") ;;
    --no-rocksdb) build=(--no-default-features --target-dir target/plain) ;;
    *) args+=("$argument") ;;
  esac
done
OUT=${OUT:-../results/engines-$quick}

# need COMMAND PACKAGE...: marks the packages for installation if the command or file is missing.
need() {
  local what=$1; shift
  [ -e "$what" ] || command -v "$what" >/dev/null || missing+=("$@")
}
missing=()
need fio fio
need taskset util-linux
need c++ g++
if [ ${#build[@]} = 0 ]; then
  need clang clang libclang-dev
  need pkg-config pkg-config
  need /usr/include/liburing.h liburing-dev
fi
if [ ${#missing[@]} != 0 ]; then
  apt-get update -qq
  apt-get install -y -qq --no-install-recommends "${missing[@]}"
fi

cargo build --release "${build[@]}"
engines=target/release/engines
[ ${#build[@]} = 0 ] || engines=target/plain/release/engines

scratch=$(mktemp -d -p "$SCRATCH" coronet-engines.XXXXXX)
trap 'rm -rf "$scratch"' EXIT

version() { sed -n "/^name = \"$1\"/{n;s/.*\"\(.*\)\"/\1/p}" Cargo.lock; }
model=$(sed -n 's/^model name.*: //p' /proc/cpuinfo | head -1)
memory=$(awk '/MemTotal/ {printf "%.0f", $2 / 1048576}' /proc/meminfo)
device=$(df --output=source,fstype "$SCRATCH" | tail -1 | tr -s ' ')
facts=(
  --fact "$(nproc) x $model, $memory GiB memory, Linux $(uname -r), data on $device"
  --fact "Coronet commit $(git rev-parse --short HEAD), $(rustc --version), target-cpu=native, mimalloc for all"
  --fact "peers: rocksdb crate $(version rocksdb) ($(version librocksdb-sys)), fjall $(version fjall), $(fio --version)"
  --fact "repeat with \`perf/engines/run.sh $*\`"
)
"$engines" run --scratch "$scratch" --out "$OUT" --cpu "$CPU" "${facts[@]}" "${args[@]}"
