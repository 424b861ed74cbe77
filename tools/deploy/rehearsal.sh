# shellcheck shell=bash
# Hosts, faults and checks of rehearse.sh, which sets ROOT, WORK and CGROUPS.

# Process id of the systemd of each host.
declare -A init_pids

boot_hosts() {
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add switch up type bridge
    ip address add 10.0.0.100/24 dev switch
    trap '(($? == 0)) || print_journals' EXIT
    for host in 10.0.0.{1,2,3,4}; do
        connect_host "$host"
        boot_host "$host"
    done
    SECONDS=0
}

connect_host() {
    ip netns add "$1"
    ip link add "to-$1" up master switch type veth peer eth0 netns "$1"
    ip -netns "$1" address add "$1/24" dev eth0
    ip -netns "$1" link set eth0 up
    ip -netns "$1" link set lo up
}

boot_host() {
    local dir=$WORK/$1
    mkdir -p "$dir/disk"
    cp --archive "$ROOT" "$dir/root"
    echo "host-${1##*.}" >"$dir/root/etc/hostname"
    mkfs.ext4 -q -m 0 "$dir/disk.img" 2G >/dev/null
    mount -o loop,noatime "$dir/disk.img" "$dir/disk"
    run_container "$1" &
    until init_pids[$1]=$(pgrep --parent $! --exact systemd) &&
        ssh "$1" 'systemctl --quiet is-active multi-user.target' 2>/dev/null; do
        kill -0 $!
        sleep 1
    done
}

# In a shared cgroup, each systemd would count the nodes of all hosts as its own.
run_container() {
    for cgroup in $CGROUPS; do
        mkdir -p "$cgroup/$1"
        echo "$BASHPID" >"$cgroup/$1/cgroup.procs"
    done
    exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=passive --machine="$1" \
        --directory="$WORK/$1/root" --bind="$WORK/$1/disk:/var/lib/coronet" \
        --network-namespace-path="/run/netns/$1" >/dev/null
}

# The hosts have no SSH server.
ssh() {
    nsenter --all --target "${init_pids[${1#root@}]}" env -i PATH=/usr/sbin:/usr/bin sh -c "$2"
}

scp() {
    local target=${*: -1}
    target=${target#root@}
    cp "${@:1:$#-1}" "$WORK/${target%%:*}/root${target#*:}"
}

# The page leaves a loop only after a failure.
break() {
    exit 1
}

print_journals() {
    for host in "${!init_pids[@]}"; do
        ssh "$host" 'journalctl --unit=coronet --lines=20 --no-pager' || true
    done
}

read_journal() {
    ssh "$1" 'journalctl --unit=coronet'
}

await_text() { # TEXT COMMAND...
    local deadline=$((SECONDS + 180))
    until "${@:2}" 2>&1 | grep --max-count=1 --fixed-strings "$1"; do
        ((SECONDS < deadline))
        sleep 1
    done
}

expect_exit() { # CODE TEXT COMMAND...
    local code=0 output
    output=$("${@:3}" 2>&1) || code=$?
    echo "$output"
    [[ $code == "$1" && $output == *"$2"* ]]
}

load_data() {
    echo "three nodes serve after $SECONDS s"
    mkdir "$WORK/data"
    head --bytes=1M /dev/urandom | split --bytes=2K - "$WORK/data/"
    coronet load --quiet --prefix data/ "$WORK/data"
}

check_data() {
    coronet verify --quiet --strict --prefix data/ "$WORK/data"
}

check_strangers_are_refused() {
    local get=(curl --silent --cacert certs/ca.crt --output /dev/null --write-out '%{http_code}')
    [[ $("${get[@]}" "http://$1:4722/kv/data/aa") != 200 ]]
    [[ $("${get[@]}" "https://$1:4722/kv/data/aa") == 401 ]]
    [[ $("${get[@]}" --user "shop:$(cat shop.password)" "https://$1:4722/kv/data/aa") == 403 ]]
    local code=0
    env --unset=CORONET_CERT coronet --user prometheus --password-file prometheus.password \
        config set write.blind siblings || code=$?
    ((code == 7))
}

# The node notices a full disk when it has used up the WAL segments that it has.
fill_disk() {
    fallocate --length 2G "$WORK/$1/disk/filler" 2>/dev/null || true
    until curl --silent --cacert certs/ca.crt "https://$1:4722/readyz" | grep full; do
        head --bytes=4M /dev/urandom | coronet put filler || true
    done
    check_data
}

replace_disk() {
    ssh "$1" 'systemctl stop coronet && rm -r /var/lib/coronet/* && chown root: /var/lib/coronet'
}

cut_power() {
    ip link set "to-$1" down
    kill -KILL "${init_pids[$1]}"
    unset "init_pids[$1]"
    until coronet status | grep DOWN; do sleep 2; done
    check_data
}

drop_saved_keyspace() {
    coronet keyspace create "$1"
    coronet --keyspace "$1" put anna milk --w all
    coronet backup create backups before-drop
    coronet keyspace drop "$1" --yes
}

restart_without_volume() {
    ssh "$1" 'systemctl stop coronet && mount --bind /var/lib/coronet /mnt && umount /var/lib/coronet &&
        systemctl start --no-block coronet'
    await_text 'another node runs at' coronet status
    check_data
    ssh "$1" 'echo "/mnt /var/lib/coronet none bind" >>/etc/fstab'
}
