#!/usr/bin/env python3
"""Holds `coronet doctor --measure-disk` against fio with the same loads, on the disk of TMPDIR.

    perf/doctor/run.py [DIR]     DIR (target/dist) has coronet; takes two minutes, needs fio and 8 GiB free

Environment variable: LOAD_SECONDS (15), for each of the four loads.
"""

import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from record import record_output

SECONDS = int(os.environ.get("LOAD_SECONDS", 15))
CPU = min(os.sched_getaffinity(0))
# Buffers in huge pages, like ours. With small ones, a disk may have to split each large request.
FIO_ENVIRONMENT = os.environ | {"GLIBC_TUNABLES": "glibc.malloc.hugetlb=1"}
# By the line of the report: its unit, and the options of fio.
LOADS = {
    "disk writes": ("MB/s", "--rw=write --bs=1m --iodepth=8 --end_fsync=1"),
    "disk reads": ("MB/s", "--rw=read --bs=1m --iodepth=8"),
    "random reads": ("per second", "--rw=randread --bs=4k --iodepth=32 --iodepth_batch=8 --norandommap"),
    "synced writes": ("µs, p50", "--rw=write --bs=4k --iodepth=1 --sync=dsync"),
}


def main(build: pathlib.Path, directory: str) -> None:
    flags = f"doctor --listen 0 --cores 1 --data-dir . --measure-disk {4 * SECONDS}"
    report = subprocess.check_output([build / "coronet", *flags.split()], cwd=directory, text=True)
    print("| load | doctor | fio | ratio |\n|---|---|---|---|")
    size = 2 << 30
    for name, (unit, options) in LOADS.items():
        common = f"--name=probe --size={size} --direct=1 --ioengine=io_uring --cpus_allowed={CPU}"
        command = f"fio {common} {options} --time_based --runtime={SECONDS} --output-format=json"
        job = json.loads(subprocess.check_output(command.split(), cwd=directory, env=FIO_ENVIRONMENT))["jobs"][0]
        side = job["write" if "writes" in name else "read"]
        if name == "disk writes":
            size = min(size, side["io_bytes"])
        median = side["clat_ns"]["percentile"]["50.000000"] + side["slat_ns"]["mean"]
        theirs = {"MB/s": side["bw_bytes"] / 1e6, "per second": side["iops"], "µs, p50": median / 1e3}[unit]
        ours = int(re.findall(rf"{name} +(?:p50 )?(\d+)", report)[0])
        print(f"| {name}, {unit} | {ours:,} | {theirs:,.0f} | {ours / theirs:.2f} |")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, record_output("doctor", "The disk, by doctor and by fio"):
        main(pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else "target/dist").resolve(), scratch)
