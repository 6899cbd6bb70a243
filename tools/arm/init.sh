#!/bin/sh
# The first process of the machine that tools/arm/run.sh starts: makes a system of what was unpacked, runs the tests
# in it, says how that ended, and turns the machine off.
export PATH=/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 TERM=linux
# A pod changes its root, which the kernel lets nobody do who lives on its first file system: so live on a mount of it.
if [ -z "$MOVED" ]; then
    mkdir -p /proc /sys /dev /run /tmp /mnt
    mount --bind / /mnt
    cd /mnt && mount --move . / && MOVED=1 exec chroot . /init
fi
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir -p /dev/pts /dev/shm
mount -t devpts -o ptmxmode=666,mode=620,gid=5 pts /dev/pts
ln -sf pts/ptmx /dev/ptmx
ln -sf /proc/self/fd /dev/fd
for place in /dev/shm /run /tmp; do mount -t tmpfs -o mode=1777 tmpfs $place; done
mount -t cgroup2 cgroup /sys/fs/cgroup
printf 'root:x:0:0:root:/root:/bin/bash\nana:x:1000:1000::/tmp:/bin/bash\nnobody:x:65534:65534::/:/usr/sbin/nologin\n' >/etc/passwd
printf 'root:x:0:\ntty:x:5:\nana:x:1000:\nnogroup:x:65534:\n' >/etc/group
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
ln -s mawk /usr/bin/awk # its package was only unpacked
hostname arm
ip link set lo up
depmod
cd /omview
export PYTHONPATH=/omview OMVIEW_TEST_ISOLATED=1 # the machine is the tests' isolation
uname -srm
criu --version | head -1
eval "setsid /usr/local/python/bin/python3 -m pytest -p no:cacheprovider --assert=plain --color=no $(cat arguments)" </dev/null 2>&1
echo "omview-arm ends with $?"
sync
echo o >/proc/sysrq-trigger
sleep 100
