#!/usr/bin/env python3
"""Fills and empties a queue on three local nodes; records their size and the time of a listing.

  perf/queue/run.py [MINUTES] [ITEMS_PER_SECOND]        60 minutes, 1000 items of 1000 bytes

BIN (target/dist) has coronet and coronetd. PORT (16100) and the 25 ports behind it are used. The
nodes inherit settings such as CORONET_CLUSTER_REPAIR_INTERVAL.
"""
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from record import record_output

BIN = Path(os.environ.get('BIN', 'target/dist'))
PORT = int(os.environ.get('PORT', 16100))
NODES = range(3)
RESP_OFFSET = 3
COLLECTION_TIMEOUT_SECONDS = 1200


def address(node, offset=0):
    return f'127.0.0.1:{PORT + 10 * node + offset}'


def start_node(node, scratch):
    settings = {
        'CORONET_CLUSTER_INITIAL_NODES': ','.join(address(other, 1) for other in NODES),
        'CORONET_LISTEN_PEERS': address(node, 1),
        'CORONET_LISTEN_RESP': address(node, RESP_OFFSET),
    }
    command = [BIN / 'coronetd', '--data-dir', scratch / str(node), '--listen', address(node), '--cores', '1']
    with open(scratch / f'{node}.log', 'w') as log:
        return subprocess.Popen(command, env=os.environ | settings, stdout=log, stderr=log)


def run_command(node, *arguments):
    """Retries for a minute, because the nodes may still be starting."""
    for _ in range(60):
        result = subprocess.run([BIN / 'coronet', '--addr', address(node), *arguments], capture_output=True)
        if result.returncode == 0:
            return result.stdout
        time.sleep(1)
    sys.exit(result.stderr.decode())


def send_commands(stream, commands):
    for command in commands:
        stream.write(b'*%d\r\n' % len(command) + b''.join(b'$%d\r\n%s\r\n' % (len(part), part) for part in command))
    stream.flush()
    for _ in commands:
        reply = stream.readline()
        if reply[:1] not in (b'+', b':'):
            sys.exit(f'a write failed: {reply}')


def count_collected():
    return min(json.loads(run_command(node, 'stats', '--json'))['node.keys_collected'] for node in NODES)


def time_listing():
    started = time.monotonic()
    if run_command(0, 'ls', 'queue/').strip():
        sys.exit('the emptied queue has items')
    return time.monotonic() - started


def print_row(when, items, scratch):
    listing = min(time_listing() for _ in range(3))
    sizes = [sum(file.stat().st_size for file in (scratch / '0').rglob(pattern)) / 1e6 for pattern in ('*.sst', '*.wal')]
    print(f'| {when} | {items} | {count_collected()} | {sizes[0]:.1f} | {sizes[1]:.0f} | {listing * 1000:.0f} |', flush=True)


def run_queue(scratch, seconds, rate):
    run_command(0, 'put', 'probe', 'x', '--w', 'all', '--strict')
    print('| when | items deleted | collected | SSTables of a node, MB | its WAL, MB | listing, ms |\n' + '|---' * 6 + '|')
    print_row('start', 0, scratch)
    stream = socket.create_connection(('127.0.0.1', PORT + RESP_OFFSET)).makefile('rwb')
    started = time.monotonic()
    for second in range(1, seconds + 1):
        keys = [b'queue/%012d' % (second * rate + item) for item in range(rate)]
        send_commands(stream, [(b'SET', key, os.urandom(1000)) for key in keys])
        send_commands(stream, [(b'DEL', key) for key in keys])
        time.sleep(max(0, started + second - time.monotonic()))
        if second % (seconds // 6) == 0:
            print_row(f'{(time.monotonic() - started) / 60:.1f} min', second * rate, scratch)
    ended = time.monotonic()
    while count_collected() < seconds * rate and time.monotonic() < ended + COLLECTION_TIMEOUT_SECONDS:
        time.sleep(1)
    for pause in (0, 60):
        time.sleep(pause)
        print_row(f'idle for {time.monotonic() - ended:.0f} s', seconds * rate, scratch)


def main():
    minutes = int(sys.argv[1]) if len(sys.argv) > 1 else 60
    rate = int(sys.argv[2]) if len(sys.argv) > 2 else 1000
    with tempfile.TemporaryDirectory(prefix='coronet-queue.', dir='/var/tmp') as scratch:
        nodes = [start_node(node, Path(scratch)) for node in NODES]
        try:
            run_queue(Path(scratch), minutes * 60, rate)
        finally:
            for node in nodes:
                node.kill()
                node.wait()


if __name__ == '__main__':
    with record_output("queue", "A queue on three local nodes"):
        main()
