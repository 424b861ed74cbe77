# shellcheck shell=bash
# The table "Other messages" of OPERATIONS.md: each function provokes a message and follows its advice.

# 10.0.0.1 and 10.0.0.2 are the cluster, and 10.0.0.3 is standalone.
stage_messages() {
    local situation
    for situation in missing_settings keyspace_without_majority checkpoint_elsewhere common_keys other_secret \
        other_rack pending_change wrong_node_lost too_many_connections files_of_root full_backup_disk; do
        echo "### $situation"
        "stage_$situation"
    done
    check_data
}

restart_with() { # HOST SED_SCRIPT
    # shellcheck disable=SC2029  # the caller gives the expression
    ssh "$1" "sed -i '$2' /etc/coronet/coronet.toml && systemctl reset-failed && systemctl restart coronet"
}

stage_missing_settings() {
    ssh 10.0.0.2 'sed -i s/^cluster.initial_nodes/#\&/ /etc/coronet/coronet.toml && ! systemctl restart coronet'
    await_text 'neither --join' read_journal 10.0.0.2
    restart_with 10.0.0.2 's/^#//'
    wait_for 10.0.0.2
}

stage_keyspace_without_majority() {
    ssh 10.0.0.2 'systemctl stop coronet'
    await_text DOWN coronet status
    expect_exit 5 'a new keyspace needs a majority' coronet keyspace create orders
    ssh 10.0.0.2 'systemctl start coronet'
    wait_for 10.0.0.1
    coronet keyspace create orders
}

# Another port is another address, for which the certificate is still valid.
stage_checkpoint_elsewhere() {
    coronet --addr 10.0.0.2:4720 checkpoint create stray
    expect_exit 65 'is a checkpoint of a member' ssh 10.0.0.2 'cp -a /var/lib/coronet/checkpoints/stray /root &&
        CORONET_LISTEN_PEERS=10.0.0.2:4821 timeout 60 coronetd --config /etc/coronet/coronet.toml \
        --data-dir /root/stray --listen 10.0.0.2:4820'
    ssh 10.0.0.2 'coronet cluster detach /root/stray --name test --yes'
    coronet --addr 10.0.0.2:4720 checkpoint rm stray
}

stage_common_keys() {
    local west=(coronet --addr 10.0.0.3:4720) home=(coronet --addr 10.0.0.1:4720)
    replace_disk 10.0.0.3
    restart_with 10.0.0.3 '1i cluster.initial_nodes = ["10.0.0.3:4721"]'
    "${west[@]}" cluster create
    await_text 'cluster version: 5' "${west[@]}" status
    "${west[@]}" put shop/greeting hello
    expect_exit 2 'both clusters have the key' "${home[@]}" region add west 10.0.0.3:4720 --yes
    replace_disk 10.0.0.3
    ssh 10.0.0.3 'systemctl start coronet'
    "${west[@]}" cluster create
    await_text 'cluster version: 5' "${west[@]}" status
    "${home[@]}" region add west 10.0.0.3:4720 --yes
    "${west[@]}" region add east 10.0.0.1:4720 --yes
    expect_exit 5 'not all writes of region east' "${west[@]}" restore backups --only default --prefix shop/
    "${west[@]}" restore backups --only default --prefix shop/ --from-region east
    "${west[@]}" get shop/greeting
    "${home[@]}" region remove west --yes
}

stage_other_secret() {
    replace_disk 10.0.0.3
    restart_with 10.0.0.3 's/^cluster.initial_nodes.*/cluster.join = "10.0.0.1:4720"/; s/secret = "/&wrong-/'
    await_text 'another cluster.context_secret' read_journal 10.0.0.3
    restart_with 10.0.0.3 's/wrong-//'
    await_text 'no data yet' coronet cluster status
    wait_for 10.0.0.3
    coronet cluster commit --wait
}

stage_other_rack() {
    restart_with 10.0.0.3 's/^cluster.rack.*/cluster.rack = "e"/'
    await_text 'runs in e, but its data is placed for c' coronet status
    wait_for 10.0.0.3
    coronet cluster commit --rack 10.0.0.3:4720=e --wait
    [[ $(coronet status) != *'is placed for'* ]]
}

# A directory in place of the temporary file keeps a voter from storing its log.
stage_pending_change() {
    local host
    for host in 10.0.0.{1,2,3}; do
        wait_for "$host"
        ssh "$host" 'mkdir /var/lib/coronet/topology.new'
    done
    expect_exit 6 'coronet: the change is pending' coronet cluster commit --remove 10.0.0.3:4720 --yes
    await_text 'pending: a change' coronet cluster status
    expect_exit 6 'coronet: the pending change is withdrawn' coronet cluster cancel
    for host in 10.0.0.{1,2,3}; do ssh "$host" 'rmdir /var/lib/coronet/topology.new'; done
    wait_for 10.0.0.1
    await_text '10.0.0.3:4720  member' coronet cluster status
}

# The change waits for the node that is really down.
stage_wrong_node_lost() {
    ssh 10.0.0.2 'systemctl stop coronet'
    await_text DOWN coronet status
    await_text 'leader)' coronet cluster status
    coronet cluster commit --remove 10.0.0.3:4720 --yes
    await_text '10.0.0.3:4720  lost' coronet cluster status
    await_text 'has not advanced' coronet status
    coronet cluster cancel
    ssh 10.0.0.2 'systemctl start coronet'
    wait_for 10.0.0.3
}

stage_too_many_connections() {
    local socket
    restart_with 10.0.0.3 '1i limits.connections = 1'
    exec {socket}<>/dev/tcp/10.0.0.3/4720
    await_text 'too many connections' coronet --addr 10.0.0.3:4720 status
    exec {socket}>&-
    restart_with 10.0.0.3 '/^limits.connections/d'
    wait_for 10.0.0.3
}

stage_files_of_root() {
    ssh 10.0.0.3 'systemctl stop coronet && chown -R root: /var/lib/coronet/* && ! systemctl start coronet'
    await_text 'status=74' read_journal 10.0.0.3
    ssh 10.0.0.3 'chown -R coronet: /var/lib/coronet && systemctl restart coronet'
    wait_for 10.0.0.3
}

stage_full_backup_disk() {
    mkdir small
    mount -t tmpfs -o size=1G tmpfs small
    coronet backup create small/backups first
    coronet backup create small/backups second
    cat /dev/zero >small/filler || true
    await_text 'No space left on device' coronet backup create small/backups third
    coronet backup rm small/backups --keep 1
    umount small
}
