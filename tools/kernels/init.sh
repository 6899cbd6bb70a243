#!/usr/bin/env bash
# The first process of the machine: sets up the system, runs /share/command as the user ana, and turns the machine off.
export PATH=/usr/sbin:/usr/bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p /dev/pts /dev/shm /lib/modules
mount -t devpts -o gid=5,mode=620 devpts /dev/pts
mount -t tmpfs shm /dev/shm
mount -t tmpfs -o mode=755 run /run
mount -t 9p -o trans=virtio,msize=262144 share /share
mount -t 9p -o trans=virtio,msize=262144,ro modules /lib/modules
mount --make-rshared /
ln -s /proc/self/fd /dev/fd
ln -s /proc/self/fd/0 /dev/stdin
ln -s /proc/self/fd/1 /dev/stdout
ln -s /proc/self/fd/2 /dev/stderr

printf '%s\n' root:x:0:0::/root:/bin/bash ana:x:1000:1000::/home/ana:/bin/bash nobody:x:65534:65534::/:/bin/false >/etc/passwd
printf '%s\n' root:x:0: tty:x:5: users:x:100:ana ana:x:1000: nogroup:x:65534: >/etc/group
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
echo 127.0.0.1 localhost machine >/etc/hosts
hostname machine
ip link set lo up
modprobe -a fuse tun
chmod 666 /dev/fuse /dev/net/tun # as udev does
chmod 1777 /tmp /var/tmp
echo 1 >/proc/sys/kernel/yama/ptrace_scope
mkfifo -m 666 /run/ptrace_scope # tests ask for another scope here
while read -r scope; do echo "$scope" >/proc/sys/kernel/yama/ptrace_scope; done <>/run/ptrace_scope &
echo 4194304 >/proc/sys/kernel/pid_max # as systemd does
for pair in symlinks:1 hardlinks:1 fifos:1 regular:2; do echo "${pair#*:}" >"/proc/sys/fs/protected_${pair%:*}"; done # as Debian does
sh /omview/tools/kernels/foreign_files.sh /var/tmp/foreign
ulimit -Hn 524288
ulimit -l 8192

mkdir -p /home/ana/.local/share/omview/criu
chown -R ana: /home/ana /omview
mount --bind /omview/criu /home/ana/.local/share/omview/criu
printf '%s\n' '#!/usr/local/python/bin/python3' 'from omview.__main__ import main' 'main()' >/usr/local/python/bin/omview
chmod +x /usr/local/python/bin/omview

if grep -q test_large_jobs /share/command; then # swap, and a control group such as systemd delegates to a user
    modprobe zram && echo 1G >/sys/block/zram0/disksize && mkswap -q /dev/zram0 && swapon /dev/zram0
    echo +memory >/sys/fs/cgroup/cgroup.subtree_control
    mkdir -p /sys/fs/cgroup/ana/login
    chown -R ana: /sys/fs/cgroup/ana
    echo 0 >/sys/fs/cgroup/ana/login/cgroup.procs
fi

cd /omview
# The machine is the tests' isolation: they are to meet its kernel as a user does, in the initial namespaces.
setpriv --reuid ana --regid ana --init-groups --reset-env env OMVIEW_TEST_ISOLATED=1 LANG=C.UTF-8 PATH=/usr/local/python/bin:/usr/bin \
    setsid bash /share/command </dev/null 2>&1 | cat >>/share/output &
until [ -e /share/status ] || ! kill -0 $! 2>/dev/null; do sleep 1; done # bash reaps the orphans meanwhile
sleep 1
echo o >/proc/sysrq-trigger
sleep 100
