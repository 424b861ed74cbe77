#!/bin/bash
# Puts real nodes under the loads that a profile-guided build is optimized for. What does not run
# here is compiled for size, so every common kind of request belongs here. Needs curl.
#
#   tools/deploy/train.sh CORONETD CORONET
#
# Environment variables: REQUESTS (100000, per load), PORT (4820; up to PORT + 35 are used on
# 127.0.0.1), TMPDIR (needs direct I/O and 3 GB).
set -euo pipefail

fail() {
    echo "train.sh: $*" >&2
    exit 1
}

[[ $# == 2 ]] || fail "use train.sh CORONETD CORONET"
readonly CORONETD=$1 CORONET=$2
readonly REQUESTS=${REQUESTS:-100000} PORT=${PORT:-4820}
readonly KEYS=$((REQUESTS / 2))
readonly START_TIMEOUT_SECONDS=120
unset "${!CORONET_@}"
# Small enough for flushes, compactions and reads from the disk.
export CORONET_MEMORY_MEMTABLE='8 MiB' CORONET_MEMORY_BLOCK_CACHE='32 MiB'
export CORONET_ADDR=127.0.0.1:$PORT

scratch=$(mktemp -d)
server=
trap '[[ -z $server ]] || { kill "$server"; wait "$server"; } || true; rm -rf "$scratch"' EXIT

start_server() {
    echo "training: coronetd dev $*"
    : >"$scratch/log"
    "$CORONETD" dev --data-dir "$scratch/data" --port "$PORT" --resp $((PORT + 5)) "$@" \
        >>"$scratch/log" 2>&1 &
    server=$!
    local deadline=$((SECONDS + START_TIMEOUT_SECONDS))
    until grep -q '^connect to ' "$scratch/log"; do
        if ! kill -0 "$server" 2>/dev/null || ((SECONDS > deadline)); then
            fail "the server did not start: $(tail -n 3 "$scratch/log")"
        fi
        sleep 0.2
    done
}

# A process writes its profile when it ends cleanly.
stop_server() {
    local stopped=$server
    server=
    kill "$stopped"
    wait "$stopped" || fail "the server did not stop cleanly: $(tail -n 3 "$scratch/log")"
    rm -rf "$scratch/data"
}

# Sends REQUESTS / $1 requests. A profile of refusals would be of no use, so most must succeed.
bench() {
    local requests=$((REQUESTS / $1)) failed
    shift
    "$CORONET" bench --quiet --json --requests "$requests" "$@" >"$scratch/report" ||
        fail "exit code $? of: bench $*"
    failed=$(($(sed -E 's/.*"errors":\{([^}]*)\},"events".*/\1/; s/"[^"]*"://g; s/,/+/g' "$scratch/report") + 0))
    ((failed <= requests / 10)) || fail "$failed of $requests requests failed in: bench $*"
}

send_binary() {
    local pipelined=(--keys "$KEYS" --value-size 1024 --connections 24 --depth 8)
    local lone=(--keys "$KEYS" --value-size 1024 --connections 48 --depth 1)
    local small=(--keys "$KEYS" --value-size 100 --connections 24 --depth 8 --prefix small:)
    local large=(--keys 200 --value-size 100000 --connections 6 --depth 2 --prefix large:)
    bench 1 "${pipelined[@]}" --load --read-percent 50
    bench 1 "${pipelined[@]}" --read-percent 100
    bench 1 "${pipelined[@]}" --workload b
    bench 2 "${lone[@]}" --workload b
    bench 4 "${lone[@]}" --read-percent 50
    bench 4 "${pipelined[@]}" --workload f --distribution uniform
    bench 50 "${pipelined[@]}" --workload e
    bench 1 "${small[@]}" --read-percent 50 --r 1 --w 1 --durability buffered
    bench 100 "${large[@]}" --read-percent 50
    printf 'mix = { read = 40, update = 30, delete = 30 }' >"$scratch/deletes.toml"
    bench 4 "${small[@]}" --workload "$scratch/deletes.toml"
}

send_resp() {
    local resp=(--resp "127.0.0.1:$((PORT + 5))" --keys $((KEYS / 10)))
    bench 1 "${resp[@]}" --connections 24 --depth 8
    bench 4 "${resp[@]}" --connections 48 --depth 1
}

# Sends a request for each of the keys PREFIX1 to PREFIX<REQUESTS / 10>.
request_keys() {
    local url=$1/kv/$2
    shift 2
    curl --disable --silent --show-error --fail --fail-early --noproxy '*' --no-progress-meter \
        --parallel --parallel-max 16 "$@" "${url}[1-$((REQUESTS / 10))]" >/dev/null
}

send_http() {
    local url=$1 value
    shift
    value=$(printf '%01000d' 7)
    request_keys "$url" json: "$@" --request PUT --data "{\"value\": \"$value\"}"
    request_keys "$url" json: "$@"
    request_keys "$url" session: "$@" --request PUT --data "$value" \
        --header 'Content-Type: text/plain' --header 'TTL: 1h'
    request_keys "$url" session: "$@" --header 'Accept: application/octet-stream'
    request_keys "$url" counter: "$@" --request PATCH --data '{"increment": 1}'
    request_keys "$url" json: "$@" --request DELETE
}

send_all() {
    send_binary
    send_resp
    send_http "http://127.0.0.1:$((PORT + 2))"
}

# Two data cores, or one and a control core, exchange messages between threads.
cores=$(($(nproc) > 1 ? 2 : 1))

start_server --cores "$cores"
send_all
stop_server

start_server --nodes 3 --cores "$cores"
send_all
"$CORONET" keyspace create compressed --compression lz4 >/dev/null
bench 2 --keyspace compressed --keys "$KEYS" --read-percent 50
# Hints, their delivery, and anti-entropy.
"$CORONET" dev kill 3 >/dev/null
bench 4 --keys "$KEYS" --read-percent 50
"$CORONET" dev start 3 >/dev/null
bench 4 --keys "$KEYS" --read-percent 90
stop_server

# Each node has one thread, and is no replica of some keys.
start_server --nodes 4 --cores 1
bench 1 --keys "$KEYS" --load --read-percent 50 --connections 24 --depth 8
bench 2 --keys "$KEYS" --value-size 1024 --workload b --connections 48 --depth 1
send_resp
stop_server

"$CORONET" certs create "$scratch/certs" --node 127.0.0.1 >/dev/null 2>&1
export CORONET_CA=$scratch/certs/ca.crt CORONET_TLS_CA=$scratch/certs/ca.crt
export CORONET_TLS_CERT=$scratch/certs/node-127.0.0.1.crt
export CORONET_TLS_KEY=$scratch/certs/node-127.0.0.1.key
start_server --cores 1
bench 1 --keys $((KEYS / 10)) --load --connections 24 --depth 8
send_http "https://127.0.0.1:$((PORT + 2))" --cacert "$CORONET_CA"
stop_server
