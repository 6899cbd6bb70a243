"""System engines on the loopback, and real users of this machine: in a mount namespace with a user database of its own.

`in_own_world` runs a function of a module there, in a process of its own; the engines `ash` and `birch` start in it as
a system's do, and `as_user` gives a face with the credentials of a user, as the kernel tells them to the engine.
"""

from __future__ import annotations

import asyncio
import os
import select
import shutil
import socket
import subprocess
import sys
import tempfile
import traceback
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from omcore.client import SocketClient
from omcore.common.paths import SHARED_MEMORY, Paths, host_tag
from omcore.config import Config
from omcore.protocol import requests
from omcore.protocol.codec import MAX_CONTROL_BYTES
from omcore.runtime.control_socket import frame, read_frame
from omcore.setup.local.doctor_pods import CAPABILITIES
from omcore.types import Account, RunSpec
from tests.support import covering
from tests.support.engines.kit import TALKATIVE, VIEW_S, Engine, meet, remove_engines
from tests.support.userkit import criu_for_all
from tests.support.waiting import WAIT_S

PASSWD = """root:x:0:0:root:/root:/bin/sh
www-data:x:33:33:www-data:/var/www:/usr/sbin/nologin
ana:x:2001:2001::/:/bin/sh
bob:x:2002:2002::/:/bin/sh
shut:x:2003:2003::/:/usr/sbin/nologin
"""
GROUP = "root:x:0:\nana:x:2001:\nbob:x:2002:\nshut:x:2003:\nmusic:x:2010:ana\nwww-data:x:33:\n"
ANA, BOB, SHUT, ROOT = 2001, 2002, 2003, 0
SOURCES = Path(__file__).parents[2]
LIMIT_S = 150.0
_CAPABILITIES = ",".join(f"+{name}" for name in CAPABILITIES.values())
_HIDE = "mount -t proc -o hidepid=2 proc /proc && "
LIMITED = ["setpriv", f"--bounding-set=-all,{_CAPABILITIES}", "--inh-caps=-all", "--no-new-privs"]
_BIND = covering.accounts("$0") + " && "
_AS_USER = """
import ctypes, os, pwd, runpy
os.initgroups(pwd.getpwuid({0}).pw_name, {0})
os.setresgid({0}, {0}, {0})
os.setresuid({0}, {0}, 0)
ctypes.CDLL(None).setfsuid(0)
runpy.run_module("omview", run_name="__main__", alter_sys=True)
"""


def in_own_world(
    module: str,
    scene: str,
    *mounts: str,
    limited: bool = False,
    hidepid: bool = False,
    group: Path | None = None,
) -> None:
    """Run `module.scene()` where ana, bob and a few more are users; its output is shown if it fails.

    `mounts`: directories that are empty there, on a tmpfs of their own.  `limited`: the process has no more privileges
    than the unit of the service gives.  `group`: a control group that it is put in.
    """
    place = Path(tempfile.mkdtemp(prefix="omworld", dir=SHARED_MEMORY))
    try:
        (place / "passwd").write_text(PASSWD)
        (place / "group").write_text(GROUP)
        code = f"from omcore.monitor import follow; follow.VIEW_S = {VIEW_S}\n"
        code += f"import asyncio, {module} as scenes; scene = scenes.{scene}(); scene and asyncio.run(scene)"
        empty = "".join(f"{covering.cover(path)} && " for path in mounts)
        joined = f'echo $$ > "{group}/cgroup.procs" && ' if group else ""
        script = f'{joined}{_BIND}{empty}{_HIDE if hidepid else ""}exec "$@"'
        world = ["unshare", "--mount", "--propagation", "private", "sh", "-c", script, str(place)]
        done = subprocess.run(
            [*world, *(LIMITED if limited else []), sys.executable, "-c", code],
            cwd=SOURCES,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        assert done.returncode == 0, f"{done.stdout[-3000:]}\n{done.stderr[-6000:]}"
    finally:
        shutil.rmtree(place)


@asynccontextmanager
async def system_engines(**settings: object) -> AsyncIterator[tuple[Engine, Engine]]:
    """`ash` and `birch`, system engines of one cluster, each of which takes the other's users."""
    async with system_cluster(ash=settings, birch=settings) as (ash, birch):
        yield ash, birch


@asynccontextmanager
async def system_cluster(**nodes: Mapping[str, object]) -> AsyncIterator[list[Engine]]:
    """System engines of these names and settings; the first holds the cluster key."""
    root = Path(tempfile.mkdtemp(prefix="omsys", dir=SHARED_MEMORY))
    os.chmod(root, 0o711)
    engines: list[Engine] = []
    try:
        criu = criu_for_all(root)
        if criu and (root / "criu").exists():
            os.environ["OMVIEW_CRIU"] = str(root / "criu")
        for number, (name, settings) in enumerate(nodes.items(), 1):
            home = root / name
            home.mkdir(mode=0o711)
            places = Paths(home / "state", home / "run", home / "config.toml", home / "data", home / "images")
            own = {"name": name, "listen": (f"127.0.0.{number}",), "port": 0, "homes": ("*",), "gossip": TALKATIVE}
            config = Config(**{**own, **settings})  # type: ignore[arg-type]  # names of settings
            engines.append(await Engine.of(places, config, "system"))
        await meet(*engines)
        yield engines
    finally:
        for engine in engines:
            await engine.end()
        if os.environ.get("OMVIEW_CRIU") == str(root / "criu"):
            del os.environ["OMVIEW_CRIU"]
        _empty_stores(root)
        remove_engines(root)


def _empty_stores(root: Path) -> None:
    """Have users delete what came with their jobs: an engine with few rights may not look into their stores."""
    for store in (*root.glob("*/data/files/*"), *root.glob("*/data/set-aside/*")):

        def empty(store: Path = store) -> None:
            for path in store.iterdir():
                shutil.rmtree(path) if path.is_dir() else path.unlink()
            store.chmod(0o755)

        assert as_child(credentials(int(store.name)), empty) == 0


def credentials(uid: int) -> Account:
    """As whom a login of this user runs."""
    import pwd

    entry = pwd.getpwuid(uid)
    return Account(uid, entry.pw_gid, tuple(os.getgrouplist(entry.pw_name, entry.pw_gid)))


def as_child(account: Account, act: object) -> int:
    """Do something in a child that is this user; its exit status, 0 where it raised nothing, else the errno."""
    pid = os.fork()
    if pid == 0:
        status = 255
        try:
            os.setgroups(account.groups)
            os.setresgid(account.gid, account.gid, account.gid)
            os.setresuid(account.uid, account.uid, account.uid)
            act()  # type: ignore[operator]  # a function without arguments
            status = 0
        except OSError as error:
            status = error.errno or 254
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(status)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


async def as_user(engine: Engine, uid: int, prepare: Callable[[], object] = lambda: None) -> SocketClient:
    """A face of this user: the kernel tells the engine who connected, and that was a child that is him."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    path = str(engine.places.socket)

    def greet() -> None:
        prepare()
        sock.connect(path)
        sock.sendall(frame(0, requests.Hello()))
        assert select.select([sock], [], [], WAIT_S)[0]  # the engine looks at the process before it answers

    assert await asyncio.to_thread(as_child, credentials(uid), greet) == 0
    reader, writer = await asyncio.open_unix_connection(sock=sock, limit=MAX_CONTROL_BYTES)
    _, answer = await read_frame(reader)
    assert isinstance(answer, requests.Hello)
    return SocketClient(reader, writer)


async def omview(
    engine: Engine, uid: int, *words: str, before: Sequence[str] = (), fails: str = "", typed: str = ""
) -> str:
    """Type a command as this user on the engine's node; all that it prints.  It must succeed, or say `fails`.

    `before`: what confines it.  It opens files as root, because the tests' Python may lie where only root can.
    """
    home = engine.places.runtime.parent
    with suppress(FileExistsError):
        os.symlink(engine.places.runtime, home / "omview")
        (states := home / ".local/state/omview").mkdir(parents=True)
        os.symlink(engine.places.state, states / host_tag())
    done = await asyncio.to_thread(
        subprocess.run,
        [*before, sys.executable, "-P", "-c", _AS_USER.format(uid), *words],
        env={"PATH": os.environ["PATH"], "HOME": str(home), "XDG_RUNTIME_DIR": str(home), "PYTHONPATH": str(SOURCES)},
        cwd="/",
        input=typed,
        start_new_session=True,  # or a passphrase would be asked at the terminal of the tests
        capture_output=True,
        text=True,
        timeout=WAIT_S,
    )
    said = done.stdout + done.stderr
    assert (bool(done.returncode), fails in said) == (bool(fails), True), f"{words}: {said}"
    return said


def job_spec(script: str, name: str = "", detach: bool = False, on: str = "") -> RunSpec:
    env = (f"PATH={os.environ['PATH']}", "LC_ALL=C.UTF-8")
    return RunSpec(("sh", "-c", script), "/", env, name=name, detach=detach, on=on)
