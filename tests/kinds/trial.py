"""Run programs of the table plainly and as jobs that move four times, in a lab; started by `tools/checks/kinds.py`.

    python -m tests.kinds.trial PLACE [saved]

Reads the name of a program on each line, and answers with a `Trial` as a line of JSON.  The lab's two hosts have their
own /tmp, /run and /dev/shm, as real machines do; PLACE, where programs work, is seen from both, as a home directory on
a file server is.  With `saved`, a job is saved in a file and resumed from it in place of each move.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import hashlib
import os
import pty
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import msgspec

from omcore.client import SocketClient
from omcore.errors import LabError, NotMovable, OmError, Refused
from omcore.protocol.requests import Save
from omcore.setup import lab
from omcore.setup.lab.cluster_plan import engine_socket, host_environment
from omcore.types import JobView, MovePlan, Verdict, verdict
from tests.kinds.programs import PROGRAMS, Program
from tests.support.agreeing import connect_agreeing

HOPS = ("node2", "node1", "node2", "node1")
START_S = 60.0
ASKS = 25
WORK_S = 0.2
"""So long a program works between two moves."""
LIBRARIES = Path("/var/cache/omview-kinds/python")
"""Where `tools/checks/kinds.py` puts what comes from PyPI."""
CONDA = LIBRARIES.with_name("conda")
"""And what comes from conda-forge.  It is last in PATH, because it brings its own copies of common programs."""
PATH = f"{LIBRARIES}/bin:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin:/usr/games:{CONDA}/bin:{CONDA}/lib/dotnet"


class Trial(msgspec.Struct):
    """What became of one program; empty words: nothing to say."""

    name: str
    moves: int = 0
    adopted: bool = False
    refused: str = ""  # code of the check that forbade a move
    failed: str = ""  # a move that was promised, and did not come about
    harm: str = ""  # what is otherwise than without omview
    broken: str = ""  # of the table's row: it does not even run plainly
    says: str = ""  # the refusal in words
    hint: str = ""
    losses: tuple[str, ...] = ()
    freeze_s: float = 0.0


class End(msgspec.Struct, frozen=True):
    """The exit status, output and files of a finished run."""

    status: int
    output: bytes
    files: dict[str, str]
    errors: str


class Ended(Exception):
    """The program ended before its time."""


class Run:
    """One run of a program in the first host."""

    def __init__(self, where: Hosts, program: Program, place: Path, words: list[str]) -> None:
        self.where, self.program, self.place = where, program, place
        self._output, self._log = (place.parent / f"{place.name}.{end}" for end in ("out", "err"))
        inside = [*OMVIEW, "lab", "exec", "--name", where.name, "node1", "--", *words]
        job = ["env", "-u", "PYTHONPATH", f"PATH={PATH}", "LC_ALL=C.UTF-8", "TERM=xterm", "bash", "-c", program.command]
        self._typist = -1
        stdin: int = subprocess.PIPE
        if program.terminal:
            self._typist, stdin = pty.openpty()
            inside = ["setsid", "--ctty", "--wait", *inside]
        with open(self._log, "wb") as errors, open(self._output, "wb") as output:
            self.process = subprocess.Popen(
                [*inside, *job],
                cwd=place,
                stdin=stdin,
                stdout=stdin if program.terminal else output,
                stderr=stdin if program.terminal else errors,
            )
        if program.terminal:
            os.close(stdin)
            asyncio.get_running_loop().add_reader(self._typist, self._look)

    def _look(self) -> None:
        """Discard the terminal's output, because a full terminal would block the program."""
        try:
            os.read(self._typist, 1 << 16)
        except OSError:
            asyncio.get_running_loop().remove_reader(self._typist)

    def type(self, text: str) -> None:
        """Send input to the program."""
        if self.program.terminal:
            os.write(self._typist, text.encode())
        elif text:
            assert self.process.stdin is not None
            with contextlib.suppress(BrokenPipeError):
                self.process.stdin.write(text.encode())
                self.process.stdin.close()

    async def end(self, seconds: float) -> End:
        """Wait for the program's end and collect its results; raises TimeoutError."""
        async with asyncio.timeout(seconds):
            await asyncio.to_thread(self.process.wait)
        output, files = self._output.read_bytes(), {}
        if self.program.compare:
            host = f"/proc/{self.where.up().hosts[0].pid}/root"
            output += (await _bash(f"HOST={host}; {self.program.compare}", self.place)).stdout
        else:
            files = _files(self.place)
        return End(self.process.returncode, output, files, self.errors())

    def errors(self) -> str:
        """The last part of the program's standard error."""
        return self._log.read_text(errors="replace")[-600:].strip()

    def close(self) -> None:
        """Kill the program if it still runs, and close its terminal."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        if self._typist >= 0:
            asyncio.get_running_loop().remove_reader(self._typist)
            os.close(self._typist)


OMVIEW = [sys.executable, "-P", "-m", "omview"]
RESUMING = f'"$@"; while s=$?; [ $s = 75 ]; do {shlex.join(OMVIEW)} resume --new-input "$0"; done; exit $s'
NOT_SAVED = "not_saved"


class Hosts:
    """A lab of two hosts, made anew when something went wrong in it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.status: lab.LabStatus | None = None

    def up(self) -> lab.LabStatus:
        """The lab as it is, made if there is none."""
        if self.status is None:
            with contextlib.suppress(LabError):
                lab.down(self.name)
            self.status = lab.up(self.name, 2, varied=True)
        return self.status

    def down(self) -> None:
        """Stop the lab and all that runs in it."""
        if self.status is not None:
            self.status = None
            lab.down(self.name)

    async def connect(self) -> SocketClient:
        """A connection with the first host's engine."""
        host = self.up().hosts[0]
        socket = engine_socket(host_environment(os.environ, host.name))
        return await connect_agreeing(Path(f"/proc/{host.pid}/root{socket}"))

    def processes(self, node: str, names: tuple[str, ...]) -> Processes:
        """The processes in a host's pods that have one of these names."""
        host = self.up().host(node)
        return _named(host.pid, names, len(_status(host.pid)["NSpid"].split()) + 1)


Processes = dict[tuple[str, int], str]
"""State by name and PID, as the program itself sees it."""


def _named(root: int, names: tuple[str, ...], depth: int) -> Processes:
    """The descendants of a process that bear one of these names, `depth` PID namespaces down."""
    found = {}
    for pid in _below(root):
        status = _status(pid)
        numbers = status.get("NSpid", "").split()
        name = status.get("Name", "").removesuffix("-MainThread")  # as Node.js calls itself
        if name in names and len(numbers) == depth and numbers[-1] != "1":
            found[name, int(numbers[-1])] = status["State"][0]
    return found


async def _bash(script: str, place: Path) -> subprocess.CompletedProcess[bytes]:
    env = {**os.environ, "PATH": PATH, "LC_ALL": "C.UTF-8"}
    env.pop("PYTHONPATH", None)
    words = ["bash", "-ec", script]
    return await asyncio.to_thread(subprocess.run, words, cwd=place, env=env, capture_output=True, check=False)


def _status(pid: int) -> dict[str, str]:
    try:
        lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
    except OSError:
        return {}
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def _below(root: int) -> list[int]:
    """All descendants of a process."""
    children: dict[int, list[int]] = {}
    for entry in os.listdir("/proc"):
        if entry.isdecimal():
            with contextlib.suppress(OSError, IndexError):
                parent = int(Path(f"/proc/{entry}/stat").read_bytes().rpartition(b")")[2].split()[1])
                children.setdefault(parent, []).append(int(entry))
    found = [root]
    for pid in found:
        found += children.get(pid, [])
    return found[1:]


def _files(place: Path) -> dict[str, str]:
    """The digest of every file below a directory."""
    found = {}
    for path in sorted(place.rglob("*")):
        if path.is_file() and not path.is_symlink():
            with open(path, "rb") as file:
                found[str(path.relative_to(place))] = hashlib.file_digest(file, "sha256").hexdigest()
    return found


def difference(plain: End, moved: End) -> str:
    """Describe how the moved run differs from the plain one; "" if it does not."""
    if moved.status != plain.status:
        return f"ended with {moved.status}, not {plain.status}: {moved.errors or 'without a word'}"
    if moved.output != plain.output:
        theirs, ours = plain.output.splitlines(), moved.output.splitlines()
        number = next((n for n, pair in enumerate(zip(theirs, ours, strict=False)) if pair[0] != pair[1]), None)
        if number is None:
            return f"its output has {len(ours)} lines, not {len(theirs)}" + "".join(
                f": {line[:80]!r}" for line in ours[len(theirs) :][:1]
            )
        return f"its output differs in line {number + 1}: {ours[number][:80]!r}, not {theirs[number][:80]!r}"
    names = sorted(name for name in {*plain.files, *moved.files} if plain.files.get(name) != moved.files.get(name))
    return f"other files than without moves: {', '.join(names[:5])}" if names else ""


class Attempt:
    """A program's job, and its moves."""

    def __init__(self, where: Hosts, program: Program, run: Run, found: Trial) -> None:
        self.where, self.program, self.run, self.found = where, program, run, found

    async def begun(self, *, job: bool) -> None:
        """Wait until all processes named in `alive` exist.  Raises Ended, or TimeoutError."""
        names = self.program.alive
        host = self.where.up().hosts[0].pid
        depth = len(_status(host)["NSpid"].split())
        async with asyncio.timeout(START_S):
            while self.run.process.poll() is None:
                if job:
                    there = self._there("node1")
                else:  # a daemon is its host's child
                    there = _named(self.run.process.pid, names, depth) | _named(host, names, depth)
                if {name for name, _ in there} == set(names):
                    return
                await asyncio.sleep(0.2)
        raise Ended

    async def travel(self, client: SocketClient) -> None:
        """Make all moves, and record the first refusal, failure or harm."""
        await self.begun(job=True)
        await asyncio.sleep(WORK_S)
        self.run.type(self.program.typed[0])
        job = await self._job(client)
        await asyncio.sleep(WORK_S)
        # While a server starts, short-lived clients ask whether it is up; they bear the name of the lasting one.
        alive = {} if self.program.ready else self._there("node1")
        for node in HOPS:
            if not await self._move(client, job, node):
                return
            self.found.moves += 1
            await self.at_work()
            await asyncio.sleep(WORK_S)
            there = self._there(node)
            alive = alive or there
            gone = [f"{name} {pid}" for name, pid in alive if there.get((name, pid), "gone") in ("gone", "T", "Z")]
            if gone and self.run.process.poll() is None and await self._job(client):
                self.found.harm = f"not alive after move {self.found.moves}: {', '.join(gone)}"
                return

    async def at_work(self) -> None:
        """Wait for the program's `ready` file, or all moves could fall into its start.  Raises TimeoutError."""
        async with asyncio.timeout(START_S):
            while self.run.process.poll() is None:
                if (self.run.place / self.program.ready).exists():
                    return
                await asyncio.sleep(WORK_S)

    def _there(self, node: str) -> Processes:
        return self.where.processes(node, self.program.alive)

    async def _job(self, client: SocketClient) -> JobView:
        view = await client.snapshot()
        for job in view.jobs:
            if job.status is None and job.name == self.program.name:
                return job
        raise Ended

    async def _move(self, client: SocketClient, job: JobView, node: str) -> bool:
        try:
            self._note(await self._plan(client, job))
            result = await client.migrate(job.id, node)
        except OmError as error:
            await asyncio.sleep(WORK_S)
            await self._job(client)  # it may just have ended
            if isinstance(error, NotMovable) and not self.found.refused:
                self._note(await self._plan(client, job))  # a program that was still starting may hold more by now
            if not self.found.refused:
                self.found.failed, self.found.hint = error.text, error.hint
            return False
        if self.found.refused:
            self.found.failed = f"moved all the same, though refused beforehand: {self.found.says}"
            return False
        self.found.freeze_s = max(self.found.freeze_s, round(result.freeze_s or 0.0, 2))
        return True

    async def _plan(self, client: SocketClient, job: JobView) -> MovePlan:
        """Ask whether the job can move, and ask again for a few seconds if the answer advises that."""
        for _ in range(ASKS):
            plan = await client.plan(job.id)
            if not any(check.fatal and check.transient for check in plan.checks):
                break
            await asyncio.sleep(WORK_S)
        return plan

    def _note(self, plan: MovePlan) -> None:
        checks = (*plan.checks, *(check for target in plan.targets for check in target.checks))
        if verdict(checks) is Verdict.NO:
            first = next(check for check in checks if check.fatal)
            self.found.refused, self.found.says, self.found.hint = first.code, first.text, first.hint
        self.found.losses = tuple(sorted({*self.found.losses, *(check.text for check in checks if check.loss)}))


class SavedAttempt(Attempt):
    """The job stays on the first host, where `RESUMING` resumes it after each save."""

    def _there(self, node: str) -> Processes:
        return super()._there("node1")

    async def _move(self, client: SocketClient, job: JobView, node: str) -> bool:
        job = await self._job(client)
        try:
            await self._plan(client, job)
            await client.save(Save(job.id, f"{self.run.place}.saved"))
        except OmError as error:
            await asyncio.sleep(WORK_S)
            await self._job(client)
            if isinstance(error, (NotMovable, Refused)):
                self.found.refused, self.found.says = NOT_SAVED, error.text
            else:
                self.found.failed = error.text
            return False
        async with asyncio.timeout(START_S):
            while self.run.process.poll() is None:
                with contextlib.suppress(Ended):
                    if (now := await self._job(client)).id != job.id and now.attached:
                        break
                await asyncio.sleep(0.05)
        return True


async def try_out(where: Hosts, program: Program, place: Path, run=None) -> Trial:
    """Compare a program's job, moved four times, with a plain run; that one is kept for the next time.

    `run` takes the place of `_with_moves`.
    """
    found = Trial(program.name)
    kept = place / f"{program.name}-{_stamp(program)}"
    work = place / str(os.getuid()) / program.name
    where.up()
    try:
        if not kept.exists():
            await _plainly(where, program, kept, work)
        plain = msgspec.msgpack.decode((kept / "plain").read_bytes(), type=End)
    except Unfit as error:
        found.broken = str(error)
        where.down()
        return found
    _furnish(kept / "given", work)
    await (run or _with_moves)(where, program, work, plain, found)
    _clear(work)
    if found.harm or found.failed:
        where.down()  # who knows what is left in it
    return found


class Unfit(Exception):
    """The table's row does not even run without omview."""


def _stamp(program: Program) -> str:
    """A cache key for the plain run, made of the program's row and the versions of its packages."""
    words = ["dpkg-query", "-W", "libc6", *program.packages.split()]  # what a compiler makes depends on that too
    versions = subprocess.run(words, capture_output=True, check=False).stdout if program.packages else b""
    return hashlib.sha256(msgspec.msgpack.encode(program) + versions).hexdigest()[:12]


def _clear(work: Path) -> None:
    for path in (work, *work.parent.glob(f"{work.name}.*")):
        shutil.rmtree(path, ignore_errors=True) if path.is_dir() else path.unlink(missing_ok=True)


def _furnish(given: Path, work: Path) -> None:
    """Make a fresh working directory with a copy of the program's prepared files."""
    _clear(work)
    shutil.copytree(given, work, symlinks=True)


async def _plainly(where: Hosts, program: Program, kept: Path, work: Path) -> None:
    """Prepare a program's files, run it without omview, and cache files and result.  Raises Unfit."""
    new = work.parent / f".new-{program.name}"
    given = new / "given"
    shutil.rmtree(new, ignore_errors=True)
    given.mkdir(parents=True)
    done = await _bash(program.prepare, given)
    if done.returncode:
        raise Unfit(f"cannot be prepared: {done.stderr.decode(errors='replace')[-400:]}")
    await _bash("chmod -R a+rX .", new)  # other users work with it, too
    _furnish(given, work)
    run = Run(where, program, work, [])
    try:
        attempt = Attempt(where, program, run, Trial(program.name))
        await attempt.begun(job=False)
        run.type(program.typed[0])
        await attempt.at_work()
        await asyncio.sleep(WORK_S)
        run.type(program.typed[1])
        plain = await run.end(program.seconds)
    except Ended:
        raise Unfit(f"ends at once: {run.errors()}") from None
    except TimeoutError:
        raise Unfit(f"does not end, or lacks {' '.join(program.alive)}: {run.errors()}") from None
    finally:
        run.close()
    if plain.status:
        raise Unfit(f"ends with {plain.status}: {plain.errors}")
    (new / "plain").write_bytes(msgspec.msgpack.encode(plain))
    new.rename(kept)


async def _with_moves(
    where: Hosts, program: Program, work: Path, plain: End, found: Trial, saved: bool = False
) -> None:
    words = [*OMVIEW, "run", "--name", program.name, *program.options.split(), "--"]
    run = Run(where, program, work, ["sh", "-c", RESUMING, f"{work}.saved", *words] if saved else words)
    attempt = (SavedAttempt if saved else Attempt)(where, program, run, found)
    client = await where.connect()
    try:
        with contextlib.suppress(Ended):
            await attempt.travel(client)
        run.type(program.typed[1])
        moved = await run.end(program.seconds)
        found.harm = found.harm or difference(plain, moved)
    except TimeoutError:
        found.harm = found.harm or f"hangs after {found.moves} moves: {run.errors()}".strip(": ")
    finally:
        run.close()
        await client.close()


async def main(place: Path, run) -> None:
    """Try each program named on standard input, and print its result."""
    where = Hosts(f"kinds-{os.getuid()}-{os.getpid()}")
    ours = asyncio.current_task()
    assert ours is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ours.cancel)
    try:
        while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
            found = await try_out(where, PROGRAMS[name], place, run)
            print(msgspec.json.encode(found).decode(), flush=True)
    finally:
        where.down()


if __name__ == "__main__":
    with contextlib.suppress(asyncio.CancelledError, KeyboardInterrupt):
        asyncio.run(main(Path(sys.argv[1]), functools.partial(_with_moves, saved="saved" in sys.argv[2:])))
