#!/bin/bash
# Runs the commands of docs/operating/OPERATIONS.md as written, and prints the transcript. Comments of the
# form <!-- rehearsal: COMMAND --> on that page call the faults and checks in rehearsal*.sh.
#
#   mmdebstrap --variant=minbase --include=systemd-sysv bookworm ROOT
#   tools/deploy/rehearse.sh ROOT target/packages/coronet_*.deb
#
# Each of four hosts is a copy of ROOT under systemd-nspawn with an ext4 image as its disk. Their
# network has no route to this machine. Needs root, curl, iproute2 and 8 GiB in $TMPDIR.
set -euo pipefail

if (($# != 2)); then
    echo "usage: rehearse.sh ROOT PACKAGE" >&2
    exit 2
fi
deploy=$(realpath "$(dirname "$0")")
ROOT=$(realpath "$1")
WORK=$(mktemp --directory)
CGROUPS=$(awk -v name="/coronet-rehearsal-$$" '$3 == "cgroup2" || $4 ~ /name=systemd/ { print $2 name }' /proc/mounts)
export ROOT WORK CGROUPS

remove_hosts() {
    rm -rf "$WORK"
    for cgroup in $CGROUPS; do
        find "$cgroup" -type d -delete
    done
}
trap remove_hosts EXIT

mkdir "$WORK/operator"
cp "$2" "$WORK/operator/"
dpkg --extract "$2" "$WORK/package"
{
    printf 'source %q; source %q; boot_hosts; set -v\n' "$deploy"/rehearsal{,-messages}.sh
    awk '/^```$/ { is_code = 0 }
        is_code || /^## / { print }
        /^```sh$/ { is_code = 1 }
        sub(/^<!-- rehearsal: /, "") { sub(/ -->$/, ""); print }' "$deploy/../../docs/operating/OPERATIONS.md"
} >"$WORK/page.sh"

cd "$WORK/operator"
# Processes, mounts and network end with the namespaces.
PATH=$WORK/package/usr/bin:$PATH no_proxy='*' timeout --foreground --signal=KILL 30m \
    unshare --net --pid --kill-child --mount-proc bash -e "$WORK/page.sh" 2>&1
echo "rehearsal passed in $SECONDS s"
