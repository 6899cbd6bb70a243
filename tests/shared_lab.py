"""A lab of engines for all users, with the service's capabilities and open files, and two users who type commands.

Unlike those of `io/systemkit.py`, its hosts each have their own /tmp, and their engines are processes of their own.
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
from tests import covering
from tests.io.systemkit import GROUP, LIMITED, PASSWD
from tools.benchlab import Hosts, wait_for

_HOST = """
mount -t tmpfs -o mode=755 none /var/lib; mount -t tmpfs -o mode=755 none /var/cache
mkdir -m1777 {disk}/$HOSTNAME; mount --bind {disk}/$HOSTNAME /var/tmp
umask 022; mkdir /run/etc
printf %s {passwd} >/run/etc/passwd; printf %s {group} >/run/etc/group
{accounts}
printf '%s\\n' 'homes = ["*"]' {settings} >/run/etc/config.toml
export CONFIGURATION_DIRECTORY=/run/etc
[ ! -d {criu} ] || export OMVIEW_CRIU=${{OMVIEW_CRIU:-{criu}}}
ulimit -n 8192
exec {limited} {python} -P -m omview serve --system --listen 10.77.0.${{HOSTNAME#node}}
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


class SharedLab:
    def __init__(self, hosts):
        self.hosts = hosts

    def words(self, user, script, node="node1", first=":"):
        """The command that runs a script as a user; root does `first` in the same process."""
        become = f"setpriv --reuid={user} --regid={user} --init-groups env -i PATH=$PATH LANG=C.UTF-8"
        home = f"HOME=/var/cache/{user} XDG_RUNTIME_DIR=/var/cache/{user}"
        return self.hosts.words(node, "sh", "-ec", f'cd /; {first}; exec {become} {home} sh -ec "$0"', script)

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
        return json.loads(self.type(user, f"python -c {shlex.quote(_VIEWED.format(expression))}", node))

    def engine(self, number=1):
        return psutil.Process(self.hosts.status.hosts[number - 1].engine_pid)

    def path(self, path, number=1):
        """How root reaches a host's file from outside."""
        return Path(f"/proc/{self.engine(number).pid}/root{path}")


@contextmanager
def shared_lab(name, *settings, python=sys.executable):
    """node1 and node2, with the users ana and bob; the engines are those that `python` imports."""
    with tempfile.TemporaryDirectory(prefix="omview-", dir="/var/tmp") as disk:
        yield from _lab(name, settings, disk, python)


def _lab(name, settings, disk, python):
    closed = {
        next((above for above in reversed(place.parents) if not above.stat().st_mode & stat.S_IXOTH), None)
        for place in covering.needed()
    }
    words = {"passwd": PASSWD, "group": GROUP, "criu": str(find_paths().criu), "python": python}
    quoted = {key: shlex.quote(word) for key, word in words.items()}
    script = "".join(f"{covering.cover(above)}\n" for above in closed if above)
    quoted["accounts"] = covering.accounts("/run/etc")
    script += _HOST.format(**quoted, disk=disk, settings=shlex.join(settings), limited=shlex.join(LIMITED))
    # All cores are no limit, but each engine gets a control group, as a service does.
    made = SharedLab(Hosts(name, lab.up(name, 2, cpu=psutil.cpu_count(), engine_command=("sh", "-ec", script))))
    try:
        for number in (1, 2):
            wait_for(made.path("/run/omview/engine.sock", number).exists, 120)
            made.type("root", "for u in root ana bob; do install -dm700 -o $u /var/cache/$u; done", f"node{number}")
        token = made.type("root", "omview invite").splitlines()[0]
        made.type("root", f"echo {shlex.quote(token)} | omview join -", "node2")
        wait_for(lambda: made.type("ana", "omview nodes --json").count('"up"') == 2, 120)
        yield made
    finally:
        lab.down(name)
