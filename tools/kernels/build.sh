#!/usr/bin/env bash
# Unpack what the machine of `make test-kernels` consists of. It needs no root.
# usage: build.sh system FOLDER         Debian 12's programs, and omview's Python and dependencies
#        build.sh kernel FOLDER SUITE SYSTEM    the kernel of a Debian release; SYSTEM is the FOLDER of the above
set -euo pipefail
cd "$(dirname "$0")/../.."
source tools/setup/private_apt.sh
export PATH=$PATH:/usr/sbin:/sbin
folder=$2
MODULES_TO_BOOT=(virtio_pci virtio_blk virtio_rng crc32c_generic ext4 9pnet_virtio 9p)

system() {
    local root=$folder/root package
    private_apt "$folder/apt" amd64 bookworm
    apt --download-only install python3 libstdc++6 busybox-static kmod bash dash coreutils util-linux bsdutils mount \
        libc-bin procps grep sed findutils mawk hostname iproute2 nftables tzdata
    mkdir -p "$root"/usr/{bin,sbin,lib,lib64} "$root"/{proc,sys,dev,run,tmp,var/tmp,root,home/ana,mnt,omview,share}
    ln -s usr/{bin,sbin,lib,lib64} "$root"
    for package in "$folder"/apt/archives/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -x -C "$root" --keep-directory-symlink --exclude='./usr/share/'{doc,locale,man}
    done
    ln -s mawk "$root/usr/bin/awk"
    bash tools/setup/guest_python.sh "$root" x86_64 pytest pytest-asyncio pytest-timeout pytest-xdist hypothesis uvloop
    echo /omview >"$(echo "$root"/usr/local/python/lib/python3.??)/site-packages/omview.pth"
    unshare --map-root-user chroot "$root" sh -c 'ldconfig; /usr/bin/python3 -m compileall -qq /usr/lib/python3*'
}

kernel() {
    local suite=$1 busybox=$2/root/usr/bin/busybox package version module
    private_apt "$folder/apt" amd64 "$suite"
    package=$(apt_cache depends linux-image-amd64 | awk '/Depends/ && !found++ {print $2}')
    cd "$folder"
    apt download "$package"
    mkdir -p files/usr/lib initrd/{dev,new,share}
    ln -s usr/lib files/lib
    dpkg-deb --fsys-tarfile linux-image-*.deb |
        tar -x -C files --keep-directory-symlink --exclude='*/kernel/drivers/'{gpu,media,scsi,usb,net/ethernet,net/wireless} --exclude='*/kernel/sound'
    rm linux-image-*.deb
    mv files/boot/vmlinuz-* vmlinuz
    version=$(ls files/lib/modules)
    depmod -b files "$version"
    modprobe -d files -S "$version" --show-depends -a "${MODULES_TO_BOOT[@]}" | awk '/^insmod/ && !seen[$2]++ {print $2}' |
        while read -r module; do
            cp "$module" initrd
            basename "$module"
        done >initrd/modules
    cp "$busybox" initrd
    cat >initrd/init <<'INIT'
#!/busybox sh
/busybox mount -t devtmpfs dev /dev
for module in $(/busybox cat /modules); do /busybox insmod /$module; done
/busybox mount -t ext4 /dev/vda /new
/busybox mount -t ext4 /dev/vdb /new/omview
exec /busybox switch_root /new /usr/bin/bash /omview/tools/kernels/init.sh
INIT
    chmod +x initrd/init
    (cd initrd && find . | cpio --quiet -o -H newc -R 0:0) >initrd.img
}

rm -rf "$folder"
"$1" "${@:3}"
rm -r "$folder/apt"
