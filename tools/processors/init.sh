#!/usr/bin/env bash
# PID 1 of a node. Its root is read-only, and all nodes share /srv. NODE and NUMBER come from the environment.
# usage: init.sh guest | init.sh native ROOT SHARED    (the latter in new namespaces)
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin

native() { # by pivot_root, because the kernel makes no user namespace in a chroot
    mount --bind -o ro "$1" "$1"
    mount --bind "$2" "$1/srv"
    cd "$1"
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    mount -t tmpfs -o mode=755 tmpfs dev
    cp -a /dev/{null,zero,full,random,urandom,tty,ptmx,fuse} dev
    mkdir dev/pts
    mount -t devpts -o gid=5,mode=620 devpts dev/pts
    pivot_root . mnt
    hash -r
    umount --lazy /mnt
    ip link add eth0 address 52:54:00:00:01:01 type bridge
}

guest() {
    modprobe -a virtio_net fuse {unix,tcp,udp,netlink,af_packet}_diag nf_tables nft_ct veth tun
    mount -t cgroup2 cgroup2 /sys/fs/cgroup # as on any machine
    echo 4194304 >/proc/sys/kernel/pid_max
}

"$@"
mkdir -p /dev/shm
ln -sfn /proc/self/fd /dev/fd
chmod 666 /dev/fuse
for folder in /tmp /var/tmp /dev/shm; do mount -t tmpfs tmpfs $folder; done
for folder in /run /usr/local/src; do mount -t tmpfs -o mode=755 tmpfs $folder; done
cp -a /home /root /run
for home in /run/home/ana /run/root; do
    mkdir -p $home/.local/share/omview $home/.config/omview
    cp -a /opt/criu $home/.local/share/omview
done
mkdir -pm755 /run/sshd /run/user/1000
chown -hR ana: /run/home/ana /run/user/1000
printf '%032x\n' "$NUMBER" >/run/machine-id
for path in /home /root /etc/machine-id; do mount --bind "/run/${path##*/}" $path; done
hostname "$NODE"
ip -batch - <<END
link set lo up
address add 10.99.0.$NUMBER/24 dev eth0
link set eth0 up
END
ulimit -n 4096 # a job cannot move to a node that allows fewer open files
/usr/sbin/sshd -o MaxSessions=50 -o 'SetEnv LC_ALL=C.UTF-8'
touch "/srv/$NODE.up"
while :; do sleep infinity; done # bash reaps the orphans meanwhile
