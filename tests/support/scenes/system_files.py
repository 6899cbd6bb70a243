"""Scenes of system engines that serve their users' files, each in a world of its own (`systemkit`)."""

# ruff: noqa: ASYNC240  # the files are on a tmpfs

import asyncio
import errno
import fcntl
import os
import signal
import socket
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import msgspec

from omcore.files.home_mount import CACHES, served_users
from omcore.host.linux import procfs
from omcore.jobs.ownership import lends_unasked
from omcore.jobs.runner.home_view import view_for
from omcore.moves.driver.file_servers import FileServers, Given
from omcore.protocol import requests
from omcore.types import replace
from tests.support.engines.kit import attached
from tests.support.systemkit import ANA, BOB, as_child, as_user, credentials, job_spec, system_cluster, system_engines
from tests.support.waiting import until

MUSIC = 2010


class Shell:
    """A user's job that runs the lines that it is given."""

    def __init__(self, client, stream, job):
        self.client, self.job, self._stream, self._typed = client, job, stream, 0

    async def say(self, line):
        self._stream.send(requests.Input(self._typed, data := f"{line}\n".encode()))
        self._typed, out = self._typed + len(data), b""
        async for item in self._stream:
            if isinstance(item, requests.Output):
                out += item.data
                self._stream.send(requests.Consumed(item.stream, item.offset + len(item.data)))
                if out.endswith(b"<end>\n"):
                    return out.decode().removesuffix("<end>\n").strip()
        raise AssertionError(f"it has ended after {out}")


@asynccontextmanager
async def shell(engine, uid, on="birch"):
    client = await as_user(engine, uid)
    spec = job_spec('while read -r line; do eval "$line" 2>&1; echo "<end>"; done', on=on)
    stream = client.run(replace(spec, files="home"))
    try:
        yield Shell(client, stream, await attached(stream))
    finally:
        await client.close()


def put(path, text, uid, gid=None, mode=0o600):
    def write():
        os.makedirs(os.path.dirname(path), exist_ok=True)
        Path(path).write_text(text)
        os.chown(path, -1, -1 if gid is None else gid)
        os.chmod(path, mode)

    os.chmod("/srv", 0o1777)
    assert as_child(credentials(uid), write) == 0


def view_of(engine, job):
    jobs = engine.node.jobs.jobs
    return view_for(jobs, job, jobs.records.files(job).home)


def servers_of(engine):
    return FileServers(engine.node.jobs.jobs)


def server_pid(engine, job):
    fd = servers_of(engine).of_job(job).open_socket()
    with open(fd, "rb", buffering=0), socket.socket(socket.AF_UNIX) as caller:
        caller.connect(f"/proc/self/fd/{fd}")
        return caller.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)


async def each_user_has_their_own_rights():
    put("/srv/ana/notes", "of ana", ANA)
    put("/srv/bob/notes", "of bob", BOB)
    put("/srv/ana/.ssh/key", "secret", ANA)
    put("/srv/ana/.local/state/omview/host/node.key", "secret", ANA)
    for name, group, mode in (("song", MUSIC, 0o040), ("of-root", 0, 0o640)):
        os.setegid(group)
        Path("/srv", name).write_text(name)
        os.setegid(0)
        os.chmod(f"/srv/{name}", mode)
    passwd = Path("/etc/passwd")
    passwd.write_text(passwd.read_text().replace("2001::/:", "2001::/srv/ana:"))
    async with system_engines() as (ash, birch), shell(ash, ANA) as ana, shell(ash, BOB) as bob:
        assert await ana.say("stat -f -c %T /srv/ana") == "fuseblk"
        assert await ana.say("cat /srv/ana/notes /srv/song") == "of anasong"
        assert await bob.say("cat /srv/bob/notes") == "of bob"
        for who, path in ((ana, "bob/notes"), (bob, "ana/notes"), (bob, "song"), (ana, "of-root")):
            assert "Permission denied" in await who.say(f"cat /srv/{path}")
        assert await ana.say(f"find /srv/ana/.local/state/omview {ash.places.state} -type f 2>&-") == ""
        assert await bob.say("umask 027; echo new > /srv/bob/made") == ""
        made = os.stat("/srv/bob/made")
        assert (made.st_uid, made.st_gid, made.st_mode & 0o777) == (BOB, BOB, 0o640)
        put("/srv/ana/score", "private", ANA, gid=MUSIC, mode=0o640)
        shown = await ana.say("cd /srv/ana; cp -p score copy; stat -c %u:%g copy /srv/bob")
        assert (shown.split(), os.stat("/srv/ana/copy").st_gid) == ([f"{ANA}:{MUSIC}", "65534:65534"], MUSIC)
        assert sorted(served_users(ash.places)) == [ANA, BOB]
        view = view_of(birch, ana.job).pid()
        (mounter,) = map(int, procfs.read(view, f"task/{view}/children").split())
        for pid in (server_pid(ash, ana.job), view, mounter):
            status = procfs.status(pid)
            assert (status["Uid"].split(), status["Gid"].split()) == ([str(ANA)] * 4,) * 2
            assert status["Groups"].split() == [str(ANA), str(MUSIC)]
            assert pid == mounter or not int(status["CapPrm"], 16)  # the mounter has those of its own namespace
        assert await ana.say("cat /srv/ana/.ssh/key") == "secret"
        assert await ana.say("stat -f -c %T /srv/ana") != "fuseblk"  # it has returned home for that


async def no_user_reaches_the_service():
    async with system_engines() as (ash, birch), shell(ash, ANA) as ana, shell(ash, BOB) as bob:
        assert await ana.say("echo hello") == await bob.say("echo hello")
        server, view = servers_of(ash).of_job(ana.job), view_of(birch, ana.job)
        door = birch.node.jobs.jobs.records.files(ana.job).home
        assert view_for(birch.node.jobs.jobs, bob.job, door).task.place != view.task.place  # whatever a home says
        assert len([cache for cache in (birch.places.state / CACHES).iterdir() if cache.is_dir()]) == 2
        assert os.listdir(view.task.cache)
        places = (server.task.place, server.task.store, view.task.place, view.task.cache, view.task.engine_place)
        (mounter,) = map(int, procfs.read(view.pid(), f"task/{view.pid()}/children").split())
        insides = [f"/proc/{pid}/fd" for pid in (server_pid(ash, ana.job), view.pid(), mounter)]
        for uid in (ANA, BOB):
            for place in (*places, *insides):
                assert as_child(credentials(uid), lambda place=place: os.listdir(place)) == errno.EACCES, place


async def root_takes_no_path_from_a_server():
    async with system_engines() as (ash, _), shell(ash, ANA) as ana, shell(ash, BOB) as bob:
        assert await ana.say("echo hello") == await bob.say("echo hello")
        servers = servers_of(ash)
        grants = {given.user: given.grant for given in (await servers.grants()).values()}
        (precious := Path("/srv/door-precious")).touch()
        await servers.end(Given(BOB, msgspec.structs.replace(grants[BOB], lease=str(precious))))
        await servers.end(Given(BOB, grants[ANA]))
        assert precious.exists()
        assert os.path.exists(grants[ANA].lease)
        record = Path(servers.of_job(bob.job).task.store, "server.json")
        record.unlink()
        record.symlink_to(Path(servers.of_job(ana.job).task.store, "server.json"))
        assert [given.user for given in (await servers.grants()).values()] == [ANA]


async def a_job_keeps_its_lock_and_outlives_its_server():
    put("/srv/ana/lock", "", ANA, mode=0o644)

    def is_free():
        def take():
            fcntl.flock(os.open("/srv/ana/lock", os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)

        return as_child(credentials(BOB), take) == 0

    async with system_engines() as (ash, birch), shell(ash, ANA, on="") as ana:
        assert await ana.say("exec 7>>/srv/ana/lock; flock 7") == ""
        assert (await ana.client.migrate(ana.job, "birch")).ok
        assert await ana.say("stat -f -c %T /srv/ana") == "fuseblk"
        assert not is_free()
        assert await ana.say("exec 7>&-") == ""
        await until(is_free)
        pid, server = server_pid(ash, ana.job), servers_of(ash).of_job(ana.job)
        door = birch.node.jobs.jobs.records.files(ana.job).home
        await asyncio.to_thread(view_of(birch, ana.job).barrier, door.grant, 20)
        await asyncio.to_thread(view_of(birch, ana.job).admit, replace(door, port=1), "calls.sock", True)
        assert as_child(credentials(ANA), lambda: os.kill(pid, signal.SIGTERM)) == 0
        await until(lambda: not procfs.status_or_empty(pid).get("VmRSS"))
        assert await ana.say("echo later > /srv/ana/log") == ""  # by a connection that the engines have made
        assert (await ana.client.migrate(ana.job, "home")).ok
        assert await ana.say("cat /srv/ana/log") == "later"
        await until(lambda: not server.grants())


async def a_cache_stays_within_its_users_share():
    put("/srv/ana/large", "x" * (30 << 20), ANA)
    async with system_engines(user_share=0.5) as (ash, birch):
        real, small = os.statvfs, SimpleNamespace(f_bavail=40, f_frsize=1 << 20)
        os.statvfs = lambda path: small if path == birch.places.state else real(path)
        async with shell(ash, ANA) as ana:
            assert await ana.say("cat /srv/ana/large | wc -c") == str(30 << 20)
            assert 0 < view_of(birch, ana.job).counts().cached_bytes <= 20 << 20


async def files_go_unasked_only_to_trusted_nodes():
    cluster = system_cluster(ash={"homes": ("2",)}, birch={}, cedar={})
    async with cluster as (ash, birch, cedar), shell(ash, ANA, on="") as ana:
        jobs = ash.node.jobs
        assert lends_unasked(jobs.jobs, jobs.home_files.owner(jobs.homes[ana.job])[0], birch.node.me)
        assert not lends_unasked(jobs.jobs, jobs.home_files.owner(jobs.homes[ana.job])[0], cedar.node.me)
