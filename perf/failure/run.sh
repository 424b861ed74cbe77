#!/usr/bin/env bash
# Grows a cluster of local processes from 1 to 6 nodes, lets it fail in one way after another under load,
# and shrinks it to 4. Takes about 10 minutes; `--down 5 --calm 2 --keys 5000` about 3.
#
#   perf/failure/run.sh [--help]      writes perf/results/failure.md
#
# BIN is the directory of the binaries (target/dist). The network cut and the disk faults need root, nft and
# mkfs.ext4; they happen in a network and mount namespace of their own, and are skipped without one.
set -euo pipefail
cd "$(dirname "$0")/../.."

export BIN=${BIN:-${CARGO_TARGET_DIR:-target}/dist} PYTHONPATH=perf PYTHONDONTWRITEBYTECODE=1
if [ ! -x "$BIN/coronetd" ] || [ ! -x "$BIN/coronet" ]; then
  cargo build --profile dist --workspace --bins
fi
if type nft mkfs.ext4 >/dev/null 2>&1 && unshare --net --mount true 2>/dev/null; then
  exec unshare --net --mount python3 perf/failure/measure.py --isolated "$@"
fi
exec python3 perf/failure/measure.py "$@"
