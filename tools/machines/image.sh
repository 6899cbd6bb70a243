#!/usr/bin/env bash
# Build the disk and the kernel that all machines of one Debian start with.  `tools.machines` calls it once, as root.
# usage: image.sh SUITE FOLDER
set -euo pipefail
suite=$1
folder=$2
packages=(systemd-sysv udev dbus dbus-user-session libpam-systemd openssh-server sudo python3 python3-venv iproute2
    iputils-ping nftables firewalld ufw apparmor nodejs sshfs procps less kmod initramfs-tools linux-image-amd64
    nfs-kernel-server autofs make slapd nslcd libnss-ldapd nscd sssd-ldap libnss-sss git pipx)

# mmdebstrap calls this script again, with the name of one of these functions and the root of the new system.
before_packages() { # each boot unpacks the initrd, so it holds nothing but what finds the disk
    mkdir -p "$1"/etc/initramfs-tools/{conf.d,hooks}
    echo MODULES=list >"$1/etc/initramfs-tools/conf.d/machines"
    cat >"$1/etc/initramfs-tools/hooks/machines" <<'HOOK'
#!/bin/sh
[ "$1" = prereqs ] && exit
. /usr/share/initramfs-tools/hook-functions
manual_add_modules virtio_pci virtio_blk ext4
HOOK
    chmod +x "$1/etc/initramfs-tools/hooks/machines"
}

after_packages() { # two users, ana and root, who reach themselves and root on every machine
    local root=$1 home
    rm -rf "$root"/var/lib/apt/lists/* "$root"/var/log/apt
    chroot "$root" useradd --create-home --key HOME_MODE=0700 --shell /bin/bash --groups sudo ana
    echo 'ana ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ana"
    chroot "$root" systemctl --quiet enable systemd-networkd
    chroot "$root" systemctl --quiet disable firewalld nftables systemd-networkd-wait-online slapd nslcd nscd sssd \
        {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer
    rm -f "$root"/etc/systemd/system/sssd.service.wants/*
    { echo 127.0.0.1 localhost; printf '10.99.0.%d m%d\n' {1,1,2,2,3,3,4,4}; } >"$root/etc/hosts"
    for home in /root /home/ana; do
        install -d -m 700 "$root$home/.ssh"
        install -m 600 "$folder/../key" "$root$home/.ssh/id_ed25519"
        install -m 600 "$folder/../key.pub" "$root$home/.ssh/authorized_keys"
        echo StrictHostKeyChecking accept-new >"$root$home/.ssh/config"
    done
    chroot "$root" chown -R ana:ana /home/ana/.ssh
}

if [ $# -gt 2 ]; then
    "$3" "$4"
    exit
fi
again=$(printf '%q ' "$(realpath "$0")" "$suite" "$(realpath -m "$folder")")
mirror=$("$(dirname "$0")/../../.venv/bin/python" -c 'from omcore.checkpoint.get_criu import find_mirror; print(find_mirror())')
rm -rf --one-file-system "$folder"
mkdir -p "$folder"
[ -e "$folder/../key" ] || ssh-keygen -q -t ed25519 -N '' -C omview-machines -f "$folder/../key"

# In a mount namespace of its own, so that nothing stays mounted where this is killed.
unshare --mount --propagation private mmdebstrap --mode=root --variant=minbase \
    --include="$(IFS=,; echo "${packages[*]}")" --aptopt='Acquire::Languages "none"' \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
    --dpkgopt='path-exclude=/usr/share/locale/*' --essential-hook="$again before_packages \"\$1\"" \
    --customize-hook="$again after_packages \"\$1\"" "$suite" "$folder/root" "$mirror"
cp "$folder"/root/boot/vmlinuz-* "$folder/vmlinuz"
cp "$folder"/root/boot/initrd.img-* "$folder/initrd"
mke2fs -q -t ext4 -L root -d "$folder/root" "$folder/unfinished" 6G
rm -rf --one-file-system "$folder/root"
mv "$folder/unfinished" "$folder/disk"
