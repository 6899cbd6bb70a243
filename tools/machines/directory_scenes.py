"""What two whole machines must be able to do for cleo, who is known only to LDAP, and has omview in her NFS home."""

from __future__ import annotations

import shlex

from tools.machines.first_steps import follow_readme
from tools.machines.installed import PROGRAM, READERS, give_installation
from tools.machines.nfs_scenes import outlast_stall
from tools.machines.qemu import Machine
from tools.machines.scenes import Cluster, goes_on, until

UID = READERS["cleo"][0]
SERVE = f"""set -e
mkdir -p /srv/ldap/db /srv/home/cleo; cd /srv/ldap
cp -a /home/ana/.ssh /srv/home/cleo; chown -R {UID}:{UID} /srv/home/cleo
printf 'include /etc/ldap/schema/%s.schema\\n' core cosine nis >slapd.conf
printf '%s\\n' 'modulepath /usr/lib/ldap' 'moduleload back_mdb' 'database mdb' 'suffix o=lab' >>slapd.conf
echo 'directory /srv/ldap/db' >>slapd.conf
[ -e db/data.mdb ] || slapadd -f slapd.conf <<END
dn: o=lab
objectClass: organization
o: lab

dn: uid=cleo,o=lab
objectClass: account
objectClass: posixAccount
cn: Cleo
uid: cleo
uidNumber: {UID}
gidNumber: {UID}
homeDirectory: /nfs/home/cleo
loginShell: /bin/bash
END
systemctl -q is-active directory || systemd-run -u directory -p Type=forking slapd -f $PWD/slapd.conf -h ldap:///
"""
NSLCD = """set -e
printf 'uid nslcd\\ngid nslcd\\nuri ldap://m1\\nbase o=lab\\n' >/etc/nslcd.conf
sed -i 's/^passwd:.*/passwd: files ldap/' /etc/nsswitch.conf; systemctl restart nslcd nscd; nscd -i passwd
"""
SSSD = """set -e
install -m 600 /dev/stdin /etc/sssd/sssd.conf <<END
[sssd]
services = nss
domains = lab
[nss]
memcache_timeout = 0
[domain/lab]
id_provider = ldap
ldap_uri = ldap://m1
ldap_search_base = o=lab
ldap_id_use_start_tls = false
END
systemctl restart sssd; sed -i 's/^passwd:.*/passwd: files sss/' /etc/nsswitch.conf; systemctl stop nslcd nscd
"""
ASKS_ON_EACH_NODE = """
import itertools, os, pwd, time
node = ""
for number in itertools.count():
    if node != (node := os.uname().nodename):
        assert pwd.getpwuid(os.getuid()).pw_name == "cleo"
    print(number, flush=True)
    time.sleep(1)
"""


def _use(service: str, first: Machine, second: Machine) -> Cluster:
    for machine in (first, second):
        machine.run(f"{service}timeout 300 sh -c 'until id cleo; do sleep 1; done'", "root")
    return Cluster(first, second, user="cleo")


def _moves_after_asking(cleo: Cluster, name: str) -> None:
    cleo.say(f"run --detach --name {name} -- python3 -Sc {shlex.quote(ASKS_ON_EACH_NODE)}")
    try:
        goes_on(name, lambda: cleo.counted(name))
        until("it may move", lambda: cleo.tries(f"can-move {name}")[0] == 0, 300)
        cleo.hop(name, cleo.second)
    finally:
        cleo.tries(f"kill {name}")


def readme(first: Machine, second: Machine) -> None:
    """the README's commands, as typed, work for a user from LDAP, with one home on both machines"""
    for machine in (first, second):
        machine.tries(f"{PROGRAM} service remove", "bea")
    first.run(SERVE, "root")
    give_installation(first, "cleo", "/srv/home/cleo")
    _use(NSLCD, first, second)
    for machine in (first, second):
        machine.run("loginctl enable-linger cleo", "root")
    assert "failed" not in (said := follow_readme(first, second, "cleo")), said


def nslcd(first: Machine, second: Machine) -> None:
    """with nslcd and nscd, a job knows its user's name before and after a move"""
    _moves_after_asking(_use(NSLCD, first, second), "nslcd")


def sssd(first: Machine, second: Machine) -> None:
    """so it does with sssd, and doctor says when such a job can move"""
    _moves_after_asking(cleo := _use(SSSD, first, second), "sssd")
    assert "has asked sssd" in " ".join((said := cleo.tries("doctor")[1]).split()), said


def stalled_code(first: Machine, second: Machine) -> None:
    """engines whose code is in the home also outlast a stall of its server"""
    outlast_stall(Cluster(first, second, user="cleo"), "cleo")


SCENES = (readme, nslcd, sssd, stalled_code)
