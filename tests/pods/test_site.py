"""Jobs on a machine as labs have them: shares that are mounted late, and users from a directory."""

import shutil
from pathlib import Path

import pytest

from omcore.host.linux import kernel
from tests.support.pods.rootless import AS_USER, UID, run_as_user

pytestmark = [pytest.mark.io, *AS_USER]

DIRECTORY_USER = "200123"
SCRATCH = "mount -t tmpfs -o mode=1777 none /mnt; cd /mnt\n"
# An automounter mounts in the machine's own namespace, whose mounts systemd has made shared.
AUTOMOUNTER = """
mount --make-shared /mnt; mkdir share; mkfifo -m 666 ask done
(: <ask; mount -t tmpfs none share; printf onetwo >share/data; : >done) &
"""
LDAP = f"""
mount -t tmpfs -o mode=755 none /run; mkdir db /run/nslcd /run/nscd
cat >slapd.conf <<END
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
database mdb
suffix o=lab
directory /mnt/db
END
/usr/sbin/slapadd -f slapd.conf <<END
dn: o=lab
objectClass: organization
o: lab

dn: uid=ana,o=lab
objectClass: account
objectClass: posixAccount
cn: Ana
uid: ana
uidNumber: {DIRECTORY_USER}
gidNumber: {DIRECTORY_USER}
homeDirectory: /mnt
END
/usr/sbin/slapd -f slapd.conf -h ldapi://%2fmnt%2fldap
printf 'uri ldapi://%%2fmnt%%2fldap\\nbase o=lab\\n' >nslcd.conf; mount --bind nslcd.conf /etc/nslcd.conf
printf 'passwd: files ldap\\ngroup: files\\n' >nsswitch.conf; mount --bind nsswitch.conf /etc/nsswitch.conf
/usr/sbin/nslcd
"""
# As on openSUSE Leap and Fedora.  The links are made in an overlay, so this machine's /etc stays as it is.
LINKS_AND_DISKS = """
mkdir upper work; mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work none /etc
mount -t tmpfs -o mode=755 none /run; mount --make-shared /run; cd /run
mkdir -m 777 netconfig daemon media media/ana media/ana/disk /etc/deep
echo old >netconfig/resolv.conf; echo yp >netconfig/yp.conf; echo hello >motd; echo secret >unlinked
echo set >daemon/settings; mkfifo daemon/control; chmod a+r netconfig/* motd daemon/settings
rm -f /etc/resolv.conf /etc/motd; ln -s /var/run/netconfig/resolv.conf /etc; ln -s /run/netconfig/yp.conf /etc
ln -s ../run/motd /etc; ln -s ../../run/daemon/settings /etc/deep; ln -s /run/daemon /run/gone/file /run/user/0/x /etc
mkfifo -m 666 /mnt/ask /mnt/done
(: </mnt/ask; mount -t tmpfs none media/ana/disk; printf onetwo >media/ana/disk/data; : >/mnt/done) &
"""
NSCD = "mount -t tmpfs -o mode=755 none /var/cache/nscd; /usr/sbin/nscd\n"


@pytest.mark.parametrize("uid", [UID, "0"])
def test_a_share_that_the_machine_mounts_later_is_seen_and_is_no_obstacle(uid):
    run_as_user("sitescenes", "late_mount", uid, machine=SCRATCH + AUTOMOUNTER)


@pytest.mark.long
@pytest.mark.parametrize("cache", ["", NSCD], ids=["nslcd", "nscd"])
def test_a_user_of_a_directory_has_a_name_and_moves_after_asking_for_it(cache):
    if not (shutil.which("slapd", path="/usr/sbin") and shutil.which("nscd", path="/usr/sbin")):
        pytest.skip("no slapd or nscd: `make test-all` installs them")
    run_as_user("sitescenes", "own_name", DIRECTORY_USER, machine=SCRATCH + LDAP + cache)


def test_a_connection_that_a_service_has_closed_does_not_hold_a_job():
    run_as_user("sitescenes", "hung_up", machine=SCRATCH)


@pytest.mark.parametrize("uid", [UID, "0"])
@pytest.mark.parametrize("scene", ["linked_files", "removable_disk"])
def test_what_the_machine_keeps_in_run_is_seen(scene, uid):
    run_as_user("sitescenes", scene, uid, machine=SCRATCH + LINKS_AND_DISKS)


@pytest.mark.parametrize("uid", [UID, "0"])
def test_nothing_is_written_to_a_disk_that_the_machine_lacks(uid):
    run_as_user("sitescenes", "no_disks", uid, machine="mount -t tmpfs -o mode=755 none /run")


@pytest.mark.skipif(kernel.VERSION < (6, 11), reason="no droppable memory")
def test_the_state_of_getrandom_does_not_fail_the_comparison_of_all_memory():
    run_as_user("sitescenes", "droppable")


def test_a_watch_on_btrfs_is_named():
    mkfs = shutil.which("mkfs.btrfs") or shutil.which("mkfs.btrfs", path="/usr/sbin")
    if not (mkfs and "btrfs" in Path("/proc/filesystems").read_text() and Path("/dev/loop-control").exists()):
        pytest.skip("no btrfs: `make test-all` installs its programs")
    disk = f"truncate -s 120M disk; {mkfs} -q disk; mkdir home; mount -o loop disk home; chmod 777 home"
    run_as_user("sitescenes", "watch_on_btrfs", machine=SCRATCH + disk)
