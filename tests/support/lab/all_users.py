"""A lab of engines for all users, with the service's capabilities and open files, and two users who type commands.

Unlike those of `io/systemkit.py`, its hosts each have their own /tmp, and their engines are processes of their own.
They differ as `omcore/setup/lab/variety.py` says, and in their user databases: ana is in the group music on node1, and
in films and games on node2; bob has a second group on node2 only.  Both hosts see `SHARED`.

With `owner`, the engines are that user's instead.  Unlike those of a lab that an ordinary user makes, they run in the
initial user namespace and have real groups.
"""

import json
import shlex
import stat
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import psutil

from omcore.common.paths import find_paths
from omcore.setup import lab
from tests.support import covering
from tests.support.systemkit import GROUP, LIMITED, PASSWD
from tests.support.waiting import wait_for
from tools.bench.lab import Hosts

SHARED = "/var/lib/shared"
_GROUP_OF_NODE2 = GROUP.replace("music:x:2010:ana", "music:x:2010:") + "films:x:2011:ana,bob\ngames:x:2012:ana\n"
_HOST = """
mount -t tmpfs -o mode=755 none /var/lib; mount -t tmpfs -o mode=755 none /var/cache
mask=$(umask); umask 022; mkdir /run/etc {shared}; mount --bind {disk}/shared {shared}
mkdir -m1777 {disk}/$HOSTNAME; mount --bind {disk}/$HOSTNAME /var/tmp
printf %s {passwd} >/run/etc/passwd
if [ $HOSTNAME = node1 ]; then printf %s {group}; else printf %s {group2}; fi >/run/etc/group
{accounts}
for user in root ana bob; do install -dm700 -o $user /var/cache/$user; done
[ ! -d {criu} ] || export OMVIEW_CRIU=${{OMVIEW_CRIU:-{criu}}}
if [ $HOSTNAME = node1 ]; then ulimit -n {files[0]}; else ulimit -n {files[1]}; fi
"""
_FOR_ALL = """
printf '%s\\n' 'homes = ["*"]' {settings} >/run/etc/config.toml
export CONFIGURATION_DIRECTORY=/run/etc
umask $mask
exec {limited} {python} -P -m omview serve --system --listen 10.77.0.${{HOSTNAME#node}}
"""
_FOR_ONE = """
cd /; umask $mask
exec {become} ${{OMVIEW_CRIU:+"OMVIEW_CRIU=$OMVIEW_CRIU"}} \\
    {python} -P -m omview serve --listen 10.77.0.${{HOSTNAME#node}}
"""
_VIEWED = """
import asyncio, json
from omcore.client import connect
async def main():
    async with await connect() as client:
        view = await client.snapshot()
        print(json.dumps({}))
asyncio.run(main())
"""


def _become(user):
    """The words of a shell command that runs the following words as a user who has logged in."""
    home = f"HOME=/var/cache/{user} XDG_RUNTIME_DIR=/var/cache/{user}"
    return f"setpriv --reuid={user} --regid={user} --init-groups env -i PATH=$PATH LANG=C.UTF-8 {home}"


class SharedLab:
    def __init__(self, hosts):
        self.hosts = hosts

    def words(self, user, script, node="node1", first=":"):
        """The command that runs a script as a user; root does `first` in the same process."""
        return self.hosts.words(node, "sh", "-ec", f'cd /; {first}; exec {_become(user)} sh -ec "$0"', script)

    def type(self, user, script, node="node1", first=":", fails=False):
        """Return all that a script prints."""
        words = self.words(user, script, node, first)
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert bool(done.returncode) == fails, f"{script}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def json(self, user, command):
        return json.loads(self.type(user, f"{command} --json 2>/dev/null"))

    def events(self, user, node="node1"):
        """Each as [kind, text]."""
        return self.viewed(user, "[(event.kind, event.text) for event in view.events]", node)

    def viewed(self, user, expression, node="node1"):
        """Something of the `view` that the app would show this user."""
        return json.loads(self.type(user, shlex.join((sys.executable, "-c", _VIEWED.format(expression))), node))

    def engine(self, number=1):
        return psutil.Process(self.hosts.status.hosts[number - 1].engine_pid)

    def path(self, path, number=1):
        """How root reaches a host's file from outside."""
        return Path(f"/proc/{self.engine(number).pid}/root{path}")


@contextmanager
def shared_lab(name, *settings, python=sys.executable, owner="", files=(8192, 8192), same_groups=False):
    """node1 and node2, with the users ana and bob; the engines are those that `python` imports.

    `files` has the limit on open files of each engine.  Earlier releases can move jobs only with `same_groups`.
    """
    with tempfile.TemporaryDirectory(prefix="omview-", dir="/var/tmp") as disk:
        Path(disk, "shared").mkdir()
        Path(disk, "shared").chmod(0o1777)
        yield from _lab(name, settings, disk, python, owner, files, same_groups)


def _lab(name, settings, disk, python, owner, files, same_groups):
    closed = {
        next((above for above in reversed(place.parents) if not above.stat().st_mode & stat.S_IXOTH), None)
        for place in covering.needed()
    }
    words = {
        "passwd": PASSWD,
        "group": GROUP,
        "group2": GROUP if same_groups else _GROUP_OF_NODE2,
        "criu": str(find_paths().criu),
        "python": python,
    }
    quoted = {key: shlex.quote(word) for key, word in words.items()}
    script = "".join(f"{covering.cover(above)}\n" for above in closed if above)
    quoted["accounts"] = covering.accounts("/run/etc")
    quoted |= {"settings": shlex.join(settings), "limited": shlex.join(LIMITED), "become": _become(owner)}
    script += (_HOST + (_FOR_ONE if owner else _FOR_ALL)).format(**quoted, disk=disk, shared=SHARED, files=files)
    # All cores are no limit, but each engine gets a control group, as a service does.
    status = lab.up(name, 2, cpu=psutil.cpu_count(), engine_command=("sh", "-ec", script), varied=True)
    made, admin = SharedLab(Hosts(name, status)), owner or "root"
    sockets = f"var/cache/{owner}/omview/**/engine.sock" if owner else "run/omview/engine.sock"
    try:
        for number in (1, 2):
            wait_for(lambda number=number: any(made.path("/", number).glob(sockets)), 120)
        token = made.type(admin, "omview invite").splitlines()[0]
        made.type(admin, f"echo {shlex.quote(token)} | omview join -", "node2")
        wait_for(lambda: made.type("ana", "omview nodes --json").count('"up"') == 2, 120)
        yield made
    finally:
        lab.down(name)
