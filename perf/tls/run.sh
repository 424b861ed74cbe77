#!/usr/bin/env bash
# Measures what TLS and users cost per request and per connection, and how a storm of new
# connections delays the connected clients. Takes about 4 min. Needs python3.
# Writes perf/results/tls.md.
#
# Environment variables: BIN (target/dist), ROUNDS (3), SECONDS_EACH (1), CLIENTS (10000),
# RATE (1000 requests per second of the connected clients),
# PORT (24720, and the 3 above it), SERVER_CPU (0), LOAD_CPU (1). With only two CPUs, the storm and
# the node's TLS thread share one with the connected clients, which then need real-time priority:
# run it as root.
set -euo pipefail
cd "$(dirname "$0")/../.."
ulimit -n "$(ulimit -Hn)"
exec python3 -B perf/tls/measure.py
