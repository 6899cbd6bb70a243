"""What a job keeps in /tmp and its like: it goes along, and what others have there is never touched."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from omcore.capture.kinds.descriptors import inotify
from omcore.capture.temp_files.home_search import PLACES
from omcore.errors import CheckpointFailed, OmError
from omcore.preflight import unopened_paths
from omcore.preflight.preflight import examine, judge
from omcore.shim.protocol import Scratch
from omcore.types import Movable
from tests.support.pods.kit import CRIU, Home, Job, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

EVERYWHERE = tuple(place for place in PLACES if os.path.realpath(place) == place)


@pytest.fixture
def place() -> Iterator[Path]:
    """A directory in /tmp that was there before the job."""
    path = Path(f"/tmp/om-scratch-{os.getpid()}")
    path.mkdir()
    yield path
    shutil.rmtree(path)


@pytest.fixture
def own_place() -> Iterator[Path]:
    """The same with a name that the jobs of other tests leave alone: they take along what is new in /tmp."""
    with tempfile.TemporaryDirectory(prefix="omview-scratch-", dir="/tmp") as path:
        yield Path(path)


class Trip:
    """A job that leaves its home for other nodes, whose /tmp is another."""

    def __init__(self, here: Home, job: Job, since: int) -> None:
        self._here, self._job, self._since = here, job, since
        self.others: tuple[str, ...] = ()
        self.told: tuple[str, ...] = ()

    async def go(self, apart: tuple[str, ...] = EVERYWHERE) -> None:
        """To another node, or with no place `apart`, home."""
        self._here.apart = apart
        other = await self._here.pod(self._job.sink)
        images = self._here.images()
        await self._job.pod.dump(images, 60, scratch=Scratch(apart, self._since, self.others))
        if any(images.glob("filelocks.img")):
            await self._job.pod.retire()  # a lock cannot be held by two
        await other.restore(images, 60)
        self.told = other.told
        await self._job.pod.retire()
        await self._job.go_on(other)
        shutil.rmtree(images)

    async def turn_back(self, apart: tuple[str, ...]) -> None:
        """The same, but when it is restored there it goes on here."""
        self._here.apart = apart
        other = await self._here.pod(lambda event: None)
        images = self._here.images()
        await self._job.pod.dump(images, 60, scratch=Scratch(apart, self._since, self.others))
        try:
            await other.restore(images, 60)
        finally:
            await other.retire()
            await self._job.pod.undo()
            shutil.rmtree(images)

    async def ask(self, line: str) -> str:
        """Have it run a line of shell; what that prints."""
        sink = self._job.sink
        before = len(sink.out())
        self._job.type(line.encode() + b"; echo .\n")
        await sink.until(lambda: sink.out()[before:].endswith(b".\n") or sink.ended)
        return sink.out()[before:-3].decode() + sink.out("err").decode()


async def setting_out(here: Home) -> Trip:
    since = time.time_ns() + 20_000_000  # files are dated by a coarse clock
    return Trip(here, await here.start(["bash"]), since)


async def test_what_it_made_is_there_after_the_move_open_or_closed(place: Path) -> None:
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"cd {place}; echo closed > closed; exec 3<>open 4>/dev/shm/{place.name}; echo open >&3")
        await trip.ask(f"mkdir -p deep/er; ln -s closed link; ln closed hard; cd /; mkfifo {place}/pipe")
        await trip.go()
        (place / "closed").write_text("home's")
        assert await trip.ask(f"cat {place}/closed {place}/link {place}/hard {place}/open; ls {place}/deep") == (
            "closed\nclosed\nclosed\nopen\ner"
        )
        assert await trip.ask(f"echo more >&3; echo away > {place}/result; cat {place}/open") == "open\nmore"
        assert not (place / "result").exists()
        os.unlink(f"/dev/shm/{place.name}")


async def test_back_home_its_files_take_their_places(place: Path) -> None:
    (place / "deleted").write_text("old")
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"cd {place}; echo one > grows; echo same > same; touch deleted gone; exec 3>>grows; cd /")
        await trip.go()
        await trip.ask(f"echo two >&3; echo new > {place}/new; rm {place}/gone {place}/deleted")
        await trip.go()
        same = (place / "same").stat()
        await trip.go(apart=())
        assert (place / "grows").read_text() == "one\ntwo\n"
        assert (place / "new").read_text() == "new\n"
        assert (place / "same").stat().st_ctime_ns == same.st_ctime_ns
        assert sorted(os.listdir(place)) == ["grows", "new", "same"]
        await trip.ask("echo three >&3")
        assert (place / "grows").read_text() == "one\ntwo\nthree\n"


async def test_a_job_cannot_come_home_while_another_program_s_file_is_in_the_way(place: Path) -> None:
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"cd {place}; echo job > both; echo job > homes; echo job > cleaned; echo job > dropped; cd /")
        await trip.go()
        await trip.ask(f"cd {place}; echo away > both; rm dropped; cd /")
        for name in ("both", "homes", "dropped"):
            (place / name).write_text("home")
        (place / "cleaned").unlink()
        with pytest.raises(OmError, match=f"another program has changed {place}/both: rename that one first"):
            await trip.turn_back(apart=())
        (place / "both").rename(place / "renamed")
        await trip.go(apart=())
        read = {name: (place / name).read_text() for name in os.listdir(place)}
        assert read == {"both": "away\n", "renamed": "home", "homes": "home", "dropped": "home"}


async def test_a_move_home_that_is_taken_back_loses_nothing(place: Path) -> None:
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"echo one > {place}/file")
        await trip.go()
        await trip.ask(f"echo two > {place}/file")
        await trip.turn_back(apart=())
        assert (place / "file").read_text() == "two\n"
        assert await trip.ask(f"cat {place}/file; echo three > {place}/file") == "two"
        await trip.go(apart=())
        assert (place / "file").read_text() == "three\n"
        assert trip.told == ()


async def test_files_of_others_stay_where_they_are(place: Path) -> None:
    (place / "old").write_text("old")
    async with home() as here:
        trip = await setting_out(here)
        (place / "in-use").write_text("another program writes here")
        trip.others = (f"{place}/in-use",)
        await trip.ask(f"echo mine > {place}/mine")
        await trip.go()
        assert await trip.ask(f"ls {place}") == "mine"
        await trip.go(apart=())
        assert sorted(os.listdir(place)) == ["in-use", "mine", "old"]


async def test_where_it_works_all_goes_along(place: Path) -> None:
    (place / "input").write_text("data\n")
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"cd {place}")
        await trip.go()
        assert await trip.ask("cat input; echo result > output") == "data"
        await trip.go(apart=())
        assert (place / "output").read_text() == "result\n"


async def test_sockets_locks_and_its_own_run_go_along(place: Path) -> None:
    async with home() as here:
        trip = await setting_out(here)
        serve = (
            "import socket,sys; s=socket.socket(socket.AF_UNIX); s.bind(sys.argv[1]); s.listen()\nwhile 1: s.accept()"
        )
        await trip.ask(f"echo kept > /run/mine; exec 3>{place}/locked; flock 3")
        await trip.ask(f"python3 -c '{serve}' {place}/socket & until test -S {place}/socket; do :; done")
        call = "import socket,sys; s=socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); print(1)"
        for apart in (EVERYWHERE, ()):
            await trip.go(apart)
            assert await trip.ask("cat /run/mine") == "kept"
            assert await trip.ask(f"flock -n {place}/locked true; echo $?") == "1"
            assert await trip.ask(f"python3 -c '{call}' {place}/socket") == "1"
        await trip.ask("kill %1")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root's job can uncover the /run/lock that saved jobs of 0.2.0 have")
async def test_a_job_whose_image_has_a_run_lock_keeps_it_to_itself() -> None:
    path = f"/run/lock/omview-test-{os.getpid()}"
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"umount /run/lock && echo kept >{path} && exec 3<{path} && flock 3")
        for apart in (EVERYWHERE, ()):
            await trip.go(apart)
            assert await trip.ask(f"echo $(cat {path}; flock -n {path} true; echo $?)") == "kept 1"
            assert not await asyncio.to_thread(os.path.lexists, path)


async def test_another_programs_tmpdir_is_its_own(place: Path) -> None:
    async with home() as here:
        trip = await setting_out(here)
        (place / "theirs").mkdir()
        (place / "theirs" / "part").write_text("closed, but made by a program whose TMPDIR this is")
        trip.others = (f"{place}/theirs",)
        await trip.ask(f"echo mine > {place}/mine")
        await trip.go()
        assert await trip.ask(f"ls {place}") == "mine"


LISTING = """
import os, sys
for line in sys.stdin:
    exec(line.removesuffix("; echo .\\n"))
    print(".", flush=True)
"""


async def test_a_listing_gives_each_name_once_or_the_job_stays(place: Path) -> None:
    async with home() as here:
        job = await here.start([sys.executable, "-c", LISTING])
        trip = Trip(here, job, time.time_ns() - 10**9)
        make = f"[open(f'{place}/{{n}}', 'w').close() for n in range(COUNT)]; names = os.scandir('{place}')"
        await trip.ask(make.replace("COUNT", "9"))
        for apart in (EVERYWHERE, ()):
            await trip.ask(f"names = os.scandir('{place}'); next(names)")  # the C library has read all nine
            assert judge(examine(job.pod.root_pid))[0] is Movable.YES
            await trip.go(apart)
            assert await trip.ask("print(len(list(names)))") == "8"
        await trip.ask(make.replace("COUNT", "3000") + "; seen = [next(names)]")
        assert [check.code for check in judge(examine(job.pod.root_pid))[1] if check.fatal] == ["listing"]
        with pytest.raises(CheckpointFailed, match="in the middle of listing"):
            await trip.go()
        await job.pod.undo()
        await trip.go(apart=())  # there it is the very same directory
        assert await trip.ask("seen += names; print(len(seen), len({one.name for one in seen}))") == "3000 3000"


async def test_older_files_that_its_command_names_go_along(place):
    for name in ("tree/deep/file", "real/plain", "option", "in a word", "script", "out/other", "unnamed"):
        (place / name).parent.mkdir(parents=True, exist_ok=True)
        (place / name).write_text(name)
    (place / "link").symlink_to("real")
    os.mkfifo(place / "pipe")
    words = ("{}/tree/", "{}/link/plain", "--in={}/option", "{}/in a word", "wc <{}/script >{}/out/new", "{}/pipe")
    async with home() as here:
        job = await here.start(["bash", "-s", *(word.replace("{}", str(place)) for word in words)])
        trip = Trip(here, job, 1 << 62)
        await trip.ask("true")
        await trip.go()
        assert (await trip.ask(f"cd {place}; find * | sort")).split("\n") == [
            "in a word", "link", "option", "out", "real", "real/plain", "script", "tree", "tree/deep", "tree/deep/file"
        ]  # fmt: skip


async def test_a_tree_deeper_than_any_path_goes_along(place):
    async with home() as here:
        trip = Trip(here, await here.start([sys.executable, "-c", LISTING, str(place)]), 1 << 62)
        await trip.ask(f"os.chdir('{place}'); [(os.mkdir('d' * 200), os.chdir('d' * 200)) for _ in range(45)]")
        await trip.ask("open('file', 'w').write('bottom'); os.chdir('/')")
        await trip.go()
        down = f"os.chdir('{place}'); [os.chdir('d' * 200) for _ in range(45)]; print(open('file').read())"
        assert await trip.ask(down) == "bottom"


@pytest.mark.skipif(os.geteuid() != 0, reason="it mounts a file system")
def test_a_watched_file_is_found_below_a_mount_point_with_a_blank(tmp_path):
    (point := tmp_path / "a disk").mkdir()
    watch = "import ctypes, os; c = ctypes.CDLL(None); c.inotify_add_watch(c.inotify_init(), os.environb[b'F'], 2)"
    script = (
        f'mount -t tmpfs none "$0"; export F="$0/file"; touch "$F"; exec {sys.executable} -c "$1; print(); input()"'
    )
    command = ["unshare", "-m", "sh", "-ec", script, point, watch]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd="/") as program:
        program.stdout.readline()
        pids = [program.pid]
        wanted = inotify.watched(pids)
        assert list(inotify.names(wanted, pids, f"/proc/{program.pid}/root").values()) == [f"{point}/file"]
        assert unopened_paths._can_be_found(pids, wanted)
        program.communicate(b"\n")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")
async def test_files_that_root_has_given_away_in_its_own_directory_go_along(place):
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"sleep 0.03; cd {place}; mkdir -p ours/dir; mkdir -m 1777 open; touch ours/dir/file open/file")
        await trip.ask("chown -R 5:6 ours/dir open/file; cd /")
        await trip.go()
        assert await trip.ask(f"cd {place}; find * -type f -printf '%p %U:%G\\n'") == "ours/dir/file 5:6"


async def test_copying_a_file_does_not_break_the_jobs_lease_on_it(own_place):
    async with home() as here:
        trip = Trip(here, await here.start([sys.executable, "-c", LISTING]), 1 << 62)
        await trip.ask(f"import fcntl; fd = os.open('{own_place}/leased', os.O_RDWR | os.O_CREAT)")
        await trip.ask("os.write(fd, bytes(99)); os.lseek(fd, 1, 0); fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)")
        for apart in (EVERYWHERE, EVERYWHERE, ()):
            await trip.go(apart)
            state = "print(fcntl.fcntl(fd, fcntl.F_GETLEASE) == fcntl.F_WRLCK, os.lseek(fd, 0, 1), os.pread(fd, 1, 98))"
            assert await trip.ask(state) == r"True 1 b'\x00'"


async def test_a_new_file_that_another_program_has_leased_is_not_opened(own_place):
    lease = "from fcntl import *; import sys; fcntl(f := open(sys.argv[1], 'w'), F_SETLEASE, F_WRLCK); print(); input()"
    async with home() as here:
        trip = await setting_out(here)
        await trip.ask(f"cd {own_place}; echo its own > plain")
        command = sys.executable, "-uc", lease, own_place / "leased"
        other = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        try:
            await other.stdout.readline()
            await trip.go()
        finally:
            await other.communicate(b"\n")
        assert other.returncode == 0
        assert await trip.ask("cat *") == "its own"
