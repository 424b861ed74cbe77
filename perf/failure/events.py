"""What happens to the cluster. An event that moves data returns the bytes that the nodes have fetched,
and how many copies of all keys had to move."""

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import time

from cluster import FIRST_GROUP, wait_until

# In a namespace this node has a file system of its own.
FAULTY_DISK = 5
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878


def commit_change(cluster, *flags):
    cluster.wait_until_connected()
    cluster.run(0, "cluster", "commit", "--wait", *flags)
    return cluster.sum_counter("cluster.transfer_bytes")


def grow_to_three(cluster):
    for node in (1, 2):
        cluster.start(node)
    return commit_change(cluster), 2


def grow_to_six(cluster):
    for node in (3, 4, 5):
        cluster.start(node)
    return commit_change(cluster), 1.5


def shrink_to_four(cluster):
    fetched = commit_change(cluster, "--leave", cluster.address(4), "--leave", cluster.address(5))
    for node in (4, 5):
        cluster.stop(node, signal.SIGTERM)
    return fetched, 1


def split_partitions(cluster):
    commit_change(cluster, "--partitions", 2048)


def kill_nodes(cluster, nodes):
    for node in nodes:
        cluster.stop(node)
    time.sleep(cluster.args.down)
    for node in nodes:
        cluster.start(node)


def replace_disk(cluster):
    node_id = cluster.status(2)["node"]
    cluster.stop(2)
    shutil.rmtree(cluster.disk(2))
    cluster.wait_until_connected()
    before = cluster.sum_counter("cluster.transfer_bytes")
    cluster.start(2, "--replace", node_id)
    wait_until("the node is rebuilt", lambda: cluster.sum_counter("node.incomplete_partitions") == 0)
    return cluster.sum_counter("cluster.transfer_bytes") - before, 0.5


def cut_network(cluster):
    rules = "".join(
        f"meta skgid {FIRST_GROUP + sender} tcp dport {cluster.port(receiver) + 1} drop\n"
        for sender in range(6)
        for receiver in range(6)
        if sender // 3 != receiver // 3
    )
    table = f"table ip cut {{\nchain out {{\ntype filter hook output priority 0\n{rules}}}\n}}\n"
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
    time.sleep(cluster.args.down)
    subprocess.run(["nft", "delete", "table", "ip", "cut"], check=True)


def find_faulty_disk(cluster):
    disk = cluster.disk(FAULTY_DISK)
    if not disk.is_mount():
        raise RuntimeError(f"{disk} is no file system of its own")
    return disk


def fill_disk(cluster):
    disk = find_faulty_disk(cluster)
    with open(disk / "ballast", "wb") as ballast, contextlib.suppress(OSError):
        os.posix_fallocate(ballast.fileno(), 0, shutil.disk_usage(disk).free)
    time.sleep(cluster.args.down)
    (disk / "ballast").unlink()


def slow_disk(cluster):
    disk = os.open(find_faulty_disk(cluster), os.O_RDONLY)
    end = time.monotonic() + cluster.args.down
    while time.monotonic() < end:
        try:
            fcntl.ioctl(disk, FIFREEZE)
            time.sleep(0.099)
        finally:
            fcntl.ioctl(disk, FITHAW)
        time.sleep(0.001)
    os.close(disk)


def pause_process(cluster):
    cluster.running[3].send_signal(signal.SIGSTOP)
    time.sleep(cluster.args.down)
    cluster.running[3].send_signal(signal.SIGCONT)


def restart_in_turn(cluster):
    for node in sorted(cluster.running):
        cluster.stop(node, signal.SIGTERM)
        cluster.start(node)
        cluster.wait_until_connected()


EVENTS = {
    "1 → 3 nodes": grow_to_three,
    "3 → 6 nodes": grow_to_six,
    "1024 → 2048 partitions": split_partitions,
    "kill -9 and back": lambda cluster: kill_nodes(cluster, [1]),
    "empty disk": replace_disk,
    "rack killed and back": lambda cluster: kill_nodes(cluster, [1, 4]),
    "network cut into 3 and 3": cut_network,
    "full disk": fill_disk,
    "disk frozen 99 of 100 ms": slow_disk,
    "stopped process": pause_process,
    "rolling restart": restart_in_turn,
    "6 → 4 nodes": shrink_to_four,
}
NEED_NAMESPACE = {cut_network, fill_disk, slow_disk}
