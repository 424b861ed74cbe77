#!/bin/bash
# Runs `coronet bench --hosts` and `coronet prove` on three nodes and two generators with sshd, TLS
# and users. Each host is a network namespace without a route to this machine.
#
#   tools/deploy/rehearse-bench.sh BIN_DIR [compare] [faults] [prove]
#
# Runs all three parts by default; `prove` leaves proof.html in the current directory. P99 (2ms)
# and RATE (2000) adapt it to a slow build, ROUNDS (31) to a noisy machine. Needs root, CPUs 0 and 1,
# openssh-server, iproute2, jq, and 8 GiB free in $TMPDIR.
set -euo pipefail

if (($# == 0)); then
    echo "usage: rehearse-bench.sh BIN_DIR [compare] [faults] [prove]" >&2
    exit 2
fi
if (($$ != 1)) || [[ ! -v REHEARSAL_DIR ]]; then
    work=$(mktemp --directory)
    trap 'rm -rf "$work"' EXIT
    # Processes, mounts and network end with the namespaces, and those with this script.
    env -i PATH="$(realpath "$1"):$PATH" REHEARSAL_DIR="$work" P99="${P99:-2ms}" \
        RATE="${RATE:-2000}" ROUNDS="${ROUNDS:-31}" \
        setpriv --pdeathsig KILL timeout --foreground --signal=KILL 30m \
        setpriv --pdeathsig KILL unshare --net --pid --kill-child --mount-proc bash "$0" "$@"
    echo "rehearsal passed in $SECONDS s"
    exit
fi

# shellcheck source=tools/deploy/rehearsal.sh
source "$(dirname "$0")/rehearsal.sh"
unset -f ssh scp break
page=$PWD/proof.html
cd "$REHEARSAL_DIR"
one=10.0.0.11
both=10.0.0.11,10.0.0.12

start_network() {
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add switch up type bridge
    ip address add 10.0.0.100/24 dev switch
    for host in 10.0.0.{1,2,3,11,12}; do
        connect_host "$host"
    done
}

# Root gets a home of its own, so ssh needs no options and reads none of this machine's keys.
start_generators() {
    mkdir -p home/.ssh /run/sshd
    printf '%s\n' "root:*:0:0::$PWD/home:/bin/sh" 'sshd:*:100:65534::/run/sshd:/bin/false' >passwd
    mount --bind passwd /etc/passwd
    mount -t tmpfs tmpfs /etc/ssh
    ssh-keygen -q -t ed25519 -N '' -f host_key
    ssh-keygen -q -t ed25519 -N '' -f home/.ssh/id_ed25519
    cp home/.ssh/id_ed25519.pub home/.ssh/authorized_keys
    echo "$both $(cat host_key.pub)" >home/.ssh/known_hosts
    for host in ${both/,/ }; do
        ip netns exec "$host" taskset --cpu-list 1 "$(command -v sshd)" -f /dev/null -h "$PWD/host_key" \
            -o "ListenAddress $host" -o "SetEnv PATH=$PATH" -o 'PidFile none'
    done
}

# The nodes see 64 MiB of memory, which the default of `prove` outgrows in a minute.
start_nodes() {
    coronet certs create certs --client admin --node=10.0.0.{1,2,3} >/dev/null
    coronet user add admin --certificate --grant all
    coronet user add tester --grant all >password
    echo 'MemTotal: 65536 kB' >meminfo
    mount --bind meminfo /proc/meminfo
    for host in 10.0.0.{1,2,3}; do
        cat >"$host.toml" <<EOF
data_dir = "$PWD/$host"
listen = { clients = "$host:4720", peers = "$host:4721" }
tls = { ca = "certs/ca.crt", cert = "certs/node-$host.crt", key = "certs/node-$host.key" }
auth.users = "users.toml"
write.wal_segment = "4 MiB"
cluster.initial_nodes = ["10.0.0.1:4721", "10.0.0.2:4721", "10.0.0.3:4721"]
cluster.context_secret = "$(sha256sum host_key | head -c 32)"
cluster.rack = "rack-${host##*.}"
EOF
        start_node "$host"
    done
    trap '(($? == 0)) || tail ./*.log' EXIT
    export CORONET_ADDR=10.0.0.1:4720 CORONET_CA=certs/ca.crt CORONET_CERT=certs/user-admin.crt
    await coronet cluster create
    await coronet status
    await coronet put greeting hello --w all
    coronet bench --hosts "$both" --keys 1000 --load-only --quiet >/dev/null
}

start_node() {
    ip netns exec "$1" taskset --cpu-list 0 coronetd --config "$1.toml" >"$1.log" 2>&1 &
}

await() { # COMMAND...
    local deadline=$((SECONDS + 40))
    until "$@" >await.log 2>&1; do
        ((SECONDS < deadline))
        sleep 0.2
    done
}

has_generators() { # COUNT
    [[ $(pgrep --count --full '^coronet bench --remote') == "$1" ]]
}

start_run() { # ARGUMENT...
    : >run.log
    coronet "$@" --hosts "$both" >run.out 2>run.log &
    run=$!
    await grep -E '^(measure|warm-up)' run.log
    has_generators 2
}

expect_end() { # CODE TEXT
    local code=0
    wait "$run" || code=$?
    grep --max-count=1 --fixed-strings "$2" run.log
    ((code == $1))
    await has_generators 0
}

# The sides take turns at going first, and the median of the ratios counts. Needs an idle machine.
rehearse_compare() {
    local load=(bench --keys 1000 --connections 6 --read-percent 100 --quiet --json --warmup 0.2)
    local sides=("$one" "$both") code=0
    for ((round = 0; round < ROUNDS; round++)); do
        for hosts in "${sides[@]}"; do
            coronet "${load[@]}" --hosts "$hosts" --seconds 1 --depth 32 >>"closed-$hosts.json"
        done
        for hosts in "${sides[@]}"; do
            coronet "${load[@]}" --hosts "$hosts" --seconds 2 --rate "$RATE" >>"open-$hosts.json"
        done
        sides=("${sides[1]}" "${sides[0]}")
    done
    echo "every start was confirmed within $(jq --slurp '[.[].hosts[].start_delay_us] | max' ./*.json) us"
    printf '%s\n' '| loop | figure | one host | two hosts | ratio | its quartiles |' '|---|---|---|---|---|---|'
    for figure in closed:{throughput,get.service_us.p{50,99}} open:{throughput,get.response_us.p{50,99}}; do
        compare_figure "${figure%:*}" "${figure#*:}" || code=1
    done
    return "$code"
}

compare_figure() { # LOOP PATH
    jq --null-input --raw-output --slurpfile one "$1-$one.json" --slurpfile two "$1-$both.json" \
        --arg loop "$1" --arg path "$2" '
        def at(share): sort | .[length * share | floor];
        def show(share): at(share) * 100 | round / 100;
        [$one, $two | map(getpath($path / "."))] as [$a, $b] | [$a, $b] | transpose | map(.[1] / .[0])
        | "| \($loop) | \($path) | \($a | at(0.5) | round) | \($b | at(0.5) | round) | \(show(0.5)) | \(show(0.25)) to \(show(0.75)) |",
        if (at(0.5) - 1 | fabs) > 0.1 then error("\($loop) \($path) differs by more than 10 %") else empty end'
}

rehearse_faults() {
    local load=(bench --keys 1000 --rate 200 --seconds 300)
    echo "-- more processes than sshd lets log in at once"
    coronet bench --hosts "$both" --processes 12 --keys 1000 --requests 480 --quiet | grep -E "^$one +240 "

    echo "-- no new port, no password in a command line or an environment, and the command is killed"
    start_run "${load[@]}" --timeout 300 --user tester --password-file password
    [[ $(ip netns exec "$one" ss -Hltun | awk '{ print $5 }') == "$one:22" && -z $(ss -Hltun) ]]
    expect_exit 1 '' grep --fixed-strings --file=password <(ps axeww)
    kill -KILL "$run"
    expect_end 137 'errors 0'

    echo "-- a generator is killed"
    start_run "${load[@]}"
    kill -KILL "$(ip netns pids "$one" | grep --line-regexp --file=<(pgrep --exact coronet))"
    expect_end 5 "the generator on $one has ended"
    [[ ! -s run.out ]]

    echo "-- a generator loses its network"
    start_run "${load[@]}" --timeout 3
    ip link set "to-$one" down
    expect_end 5 "the generator on $one has been silent"
    ip link set "to-$one" up
    await ssh "$one" true

    echo "-- a host has no sshd, or no coronet"
    expect_exit 5 'cannot start a generator on 10.0.0.1' coronet bench --hosts 10.0.0.1
    expect_exit 5 'not found' coronet bench --hosts "$one" --remote-program /missing

    echo "-- a proof is interrupted, loses its terminal, meets no objective, or lacks room"
    for signal in INT HUP; do
        start_run prove --yes --data 1MiB --seconds 6
        kill "-$signal" "$run"
        expect_end 130 'removed the keyspace'
    done
    start_run prove --yes --data 1MiB --seconds 0.02 --p99 1us
    expect_end 8 'no rate that was tried'
    expect_exit 8 'free some space' coronet prove --data 500TiB

    echo "-- a proof reads wrong values"
    start_run prove --yes --data 64KiB --seconds 0.3 --p99 1s
    local keyspace
    keyspace=$(awk '/^created/ { print $NF }' run.log)
    coronet bench --keyspace "$keyspace" --keys 63 --value-size 9 --read-percent 0 --connections 3 \
        --rate 50 --seconds 300 >writer.log 2>&1 &
    expect_end 8 'had a wrong value'
    kill $!

    echo "-- a proof loses a node"
    start_run prove --yes --data 1MiB --seconds 0.3 --p99 1s
    kill -KILL "$(ip netns pids 10.0.0.1)"
    expect_end 5 '10.0.0.1:4720 was lost during the run'
    start_node 10.0.0.1
    await coronet status
    check_keyspaces
}

rehearse_prove() {
    coronet prove --hosts "$both" --seconds 3 --p99 "$P99" --html "$page" --yes 2>run.log
    check_keyspaces
    await has_no_large_tables
}

check_keyspaces() {
    [[ $(coronet keyspace ls --json | jq --raw-output .name) == default && $(coronet get greeting) == hello ]]
}

has_no_large_tables() {
    for host in 10.0.0.{1,2,3}; do
        coronet --addr "$host:4720" stats --json | jq --exit-status '."engine.table_bytes" < 32e6' || return
    done
}

start_network
start_generators
start_nodes
shift
(($# > 0)) || set -- compare faults prove
for part; do
    echo "== $part"
    "rehearse_$part"
done
