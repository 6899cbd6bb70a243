#!/usr/bin/env bash
# Build the files and the kernel that all machines of one Debian start with.  `tools.machines` calls it once, as root.
# usage: image.sh SUITE FOLDER
set -euo pipefail
suite=$1
folder=$2
packages=(systemd-sysv udev dbus dbus-user-session libpam-systemd openssh-server sudo python3 python3-venv iproute2
    iputils-ping nftables firewalld ufw apparmor nodejs procps less kmod initramfs-tools linux-image-amd64
    nfs-kernel-server autofs make slapd nslcd libnss-ldapd nscd sssd-ldap libnss-sss git pipx fuse3)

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

boot_less() { # under emulation, what no scene uses would slow each boot
    local root=$1 name
    find "$root/etc/apparmor.d" -maxdepth 1 -type f ! -name '*sssd' -delete
    chroot "$root" systemctl --quiet disable nfs-server nfs-client.target nfs-blkmap fsidd autofs rpcbind.service
    chroot "$root" systemctl --quiet mask getty.target getty-static ldconfig systemd-{binfmt,pstore,hwdb-update,sysusers} \
        systemd-journal-catalog-update modprobe@{drm,efi_pstore,configfs} sys-kernel-{debug,tracing,config}.mount \
        dev-hugepages.mount systemd-tmpfiles-clean.timer
    mkdir -p "$root"/etc/systemd/system{-generators,/systemd-udev-trigger.service.d}
    for name in ssh getty gpt-auto hibernate-resume tpm2 sysv rc-local debug run system-update; do
        ln -s /dev/null "$root/etc/systemd/system-generators/systemd-$name-generator"
    done
    printf '%s\n' '[Service]' ExecStart= 'ExecStart=udevadm trigger --action=add -s virtio -s net -s block -s misc' \
        >"$root/etc/systemd/system/systemd-udev-trigger.service.d/few.conf"
    sed -i 's/--action=add/& -s virtio -s block -a vendor=0x1af4/' "$root/usr/share/initramfs-tools/scripts/init-top/udev"
    printf '%s\n' virtio_pci virtio_blk ext4 >>"$root/etc/initramfs-tools/modules"
    chroot "$root" update-initramfs -u
    sed -i /pam_motd/d "$root/etc/pam.d/sshd"
    bash "$(dirname "$0")/../setup/guest_python.sh" "$root"
    chroot "$root" /usr/local/python/bin/python3 -m venv /opt/pipx # or pipx would install and compile a pip for each user
}

after_packages() { # two users, ana and root, who reach themselves and root on every machine
    local root=$1 home
    rm -rf "$root"/var/lib/apt/lists/* "$root"/var/log/apt
    chroot "$root" useradd --create-home --key HOME_MODE=0700 --shell /bin/bash --groups sudo ana
    echo 'ana ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/ana"
    chroot "$root" systemctl --quiet enable systemd-networkd
    chroot "$root" systemctl --quiet disable firewalld nftables systemd-networkd-wait-online slapd nslcd nscd sssd \
        {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer
    boot_less "$root"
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
mirror=$("$(dirname "$0")/../../.venv/bin/python" -c 'from omcore.setup.local.criu.mirror import find_mirror; print(find_mirror())')
rm -rf --one-file-system "$folder"
mkdir -p "$folder"
[ -e "$folder/../key" ] || ssh-keygen -q -t ed25519 -N '' -C omview-machines -f "$folder/../key"

# In a mount namespace of its own, so that nothing stays mounted where this is killed.
unshare --mount --propagation private mmdebstrap --mode=root --variant=minbase \
    --include="$(IFS=,; echo "${packages[*]}")" --aptopt='Acquire::Languages "none"' \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' \
    --dpkgopt='path-exclude=/usr/share/locale/*' --essential-hook="$again before_packages \"\$1\"" \
    --customize-hook="$again after_packages \"\$1\"" "$suite" "$folder/root" "$mirror"
cp "$folder"/root/boot/vmlinuz-* "$folder/vmlinuz"
cp "$folder"/root/boot/initrd.img-* "$folder/initrd"
touch "$folder/complete"
