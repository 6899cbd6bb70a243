#!/usr/bin/env bash
# Run tests on a true aarch64 system, which QEMU plays on any processor: Debian's kernel and CRIU, and a Python, unpacked into
# an archive that is the machine's memory disk. Nothing is installed there, and nothing of it here.
# It has one processor, some ten times slower than this one; its clock counts instructions, so no test is late for that.
# usage: run.sh [PYTEST ARGUMENT...]
set -euo pipefail
cd "$(dirname "$0")/../.."
place=$PWD/build/arm
root=$place/root

source tools/setup/private_apt.sh

get_system() {
    local package
    echo "getting Debian for arm64 (about 150 MB) ..."
    rm -rf "$place"
    mkdir -p "$root"/usr/{bin,sbin,lib}
    private_apt "$place/apt" arm64 trixie forky # the first Debian whose CRIU is new enough is not out yet
    apt --download-only install {criu,libcompel1,libnl-3-200}/forky linux-image-arm64 python3 libstdc++6 kmod bash dash \
        coreutils util-linux bsdutils mount procps grep sed findutils mawk hostname iproute2 nftables
    ln -s usr/bin usr/sbin usr/lib "$root"
    for package in "$place"/apt/archives/*.deb; do
        dpkg-deb -x "$package" "$root"
    done
    mv "$root"/boot/vmlinuz-* "$place/vmlinuz"
    # The machine copies its disk at each start, and has no devices: the less, the sooner.
    rm -rf "$root"/usr/share/{doc,locale,man,i18n,zoneinfo} "$root"/usr/lib/{systemd,udev,klibc,linux-image-*,*/gconv}
    find "$root/usr/lib/modules" -regextype egrep -name '*.ko*' \
        ! -regex '.*/(.*_diag|nf_tables|nfnetlink|nf_conntrack|nf_defrag_.*|nft_ct|libcrc32c|crc32c.*|veth)\.ko.*' -delete
}

pack() { # as the kernel wants its first file system: a tree's files, relative to it
    (cd "$1" && find . -print0 | cpio --quiet -0 -o -H newc -R 0:0)
}

if [ ! -e "$place/disk" ]; then
    get_system
    bash tools/setup/guest_python.sh "$root" aarch64 pytest pytest-asyncio pytest-timeout pytest-xdist hypothesis
    pack "$root" >"$place/packed"
    mv "$place/packed" "$place/disk"
fi
mkdir -p "$place/run/omview"
install tools/arm/init.sh "$place/run/init"
printf '%q ' "$@" >"$place/run/omview/arguments"
cp -r --parents omcore omview tests tools pyproject.toml "$place/run/omview"
.venv/bin/python -m compileall -qq --invalidation-mode unchecked-hash "$place/run/omview" # the machine needs minutes for it
{ cat "$place/disk" && pack "$place/run"; } >"$place/initrd"
rm -r "$place/run"
qemu-system-aarch64 -M virt -cpu cortex-a72 -smp 1 -m 4096 -icount shift=0,sleep=off -nographic -no-reboot -nic none \
    -kernel "$place/vmlinuz" -initrd "$place/initrd" </dev/null \
    -append "console=ttyAMA0 quiet panic=-1 cryptomgr.notests rdinit=/init" | tee "$place/log"
exit "$(sed -n 's/^omview-arm ends with \([0-9]*\).*/\1/p' "$place/log" | grep . || echo 1)"
