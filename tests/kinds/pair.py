"""Two engines, each in a network of its own, joined by a cable; as root, or as an ordinary user without any right.

    with pair("root") as both:
        outcome = both.run(KINDS["perl"])

Everything is a child of this process and lives in namespaces made for it: nothing is left behind. An ordinary user
who runs this has no networks to make: then both engines share his, and what needs two is not asked.
"""

from __future__ import annotations

import contextlib
import importlib.util
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Literal

from omcore.common.paths import find_paths
from omcore.host.criu import find_criu
from omcore.types import Files
from tests.kinds import distribution
from tests.kinds.drive import Outcome
from tests.kinds.table import Kind

Who = Literal["root", "user"]
PROJECT = Path(__file__).parents[2]
UID = "61234"  # nobody's: a number is all that the kernel asks for
LIBRARIES = ("zmq", "msgspec", "psutil", "cryptography", "cffi", "_cffi_backend", "zeroconf", "ifaddr", "click")
ADDRESSES = ("10.99.77.1", "10.99.77.2")
NEEDS_TWO_NETWORKS = frozenset({"tcp-listener", "tcp-inside", "udp"})
"""In one network, their ports are taken by the frozen original."""


class Unable(Exception):
    """This machine cannot make such a pair; the words say why."""


class Pair:
    """Two joined engines and the process that drives them."""

    def __init__(self, driver: subprocess.Popen[str], apart: bool) -> None:
        self._driver = driver
        self.apart = apart
        self._outcomes: dict[str, Outcome] = {}

    def lacks(self, kind: Kind) -> str:
        """Return why this pair cannot try the kind; "" if it can."""
        if kind.name in NEEDS_TWO_NETWORKS and not self.apart:
            return "it needs two networks, which only root can make"
        multipath = Path("/proc/sys/net/mptcp/enabled")
        if kind.name == "tcp-multipath" and not (multipath.exists() and int(multipath.read_text())):
            return "this kernel has no multipath TCP, or it is switched off"
        return ""

    def run(self, kind: Kind, files: Files = "check") -> Outcome:
        """Carry out one kind, and wait for what becomes of it."""
        return next(iter(self.run_all([kind], files)))

    def run_all(self, kinds: Iterable[Kind], files: Files = "check") -> list[Outcome]:
        """Carry out several at once; `files`: where they find theirs at the other engine."""
        assert self._driver.stdin is not None
        assert self._driver.stdout is not None
        names = [kind.name for kind in kinds]
        for name in names:
            self._driver.stdin.write(f"{name} {files}\n")
        self._driver.stdin.flush()
        while any(name not in self._outcomes for name in names):
            line = self._driver.stdout.readline()
            if not line:
                raise AssertionError("the driver ended")
            outcome = Outcome(**json.loads(line))
            self._outcomes[outcome.name] = outcome
        return [self._outcomes.pop(name) for name in names]


@contextlib.contextmanager
def pair(who: Who, other: Path | None = None) -> Iterator[Pair]:
    """Start both engines and join them; raises `Unable`.

    `other`: the second engine's distribution (`distribution.make`); that takes root.
    """
    criu = find_criu()
    if criu is None:
        raise Unable("no CRIU: make criu")
    root = Path(tempfile.mkdtemp(prefix="omview-kinds-", dir="/dev/shm"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, root, ignore_errors=True)
        words, env = _root_words() if who == "root" else user_words(root)
        apart = os.geteuid() == 0
        engines = []
        for name, address in zip(("ash", "birch"), ADDRESSES if apart else ("127.0.0.1", "127.0.0.2"), strict=True):
            there = other if name == "birch" else None
            engines.append(stack.enter_context(_engine(root, name, address, apart, words, env, there)))
        if apart:
            _join_networks(engines)
        server = ""
        for engine in engines:
            server = server or _ready(engine)
            if engine is engines[1]:
                _ready(engine)
        argv = [*words, "-m", "tests.kinds.drive", str(root), server]
        driver = stack.enter_context(_process(argv, env))
        _expect(driver, "ready")
        yield Pair(driver, apart)


def _root_words() -> tuple[list[str], dict[str, str]]:
    return [sys.executable, "-P"], {**os.environ, "PYTHONPATH": str(PROJECT)}


def user_words(root: Path, uid: str = UID) -> tuple[list[str], dict[str, str]]:
    """The command line that begins Python as an ordinary user, with copies in `root` of what only root can read."""
    if os.geteuid() != 0:
        return _root_words()
    become = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "--bounding-set=-all", "--inh-caps=-all"]
    root.chmod(0o755)
    home = root / "home"
    home.mkdir()
    for name in ("omcore", "omview", "tests/kinds"):
        shutil.copytree(PROJECT / name, home / name)
    (home / "tests/support").mkdir()
    shutil.copy(PROJECT / "tests/support/agreeing.py", home / "tests/support")
    python = _environment(home / "venv", _python_for_all(become))
    criu = os.environ.get("OMVIEW_CRIU", "")
    if not criu and find_paths().criu.is_dir():  # root's own, which nobody else can read
        criu = str(shutil.copytree(find_paths().criu, root / "criu", symlinks=True))
    subprocess.run(["chmod", "-R", "a+rX", str(root)], check=True)
    for path in (root, home):
        os.chown(path, int(uid), int(uid))
    env = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(home), "OMVIEW_CRIU": criu, "PYTHONPATH": str(home)}
    return [*become, python, "-P", "-B"], env


def _environment(place: Path, python: str) -> str:
    """A virtual environment with just what an engine imports; its Python."""
    libraries = place / "lib" / f"python{sys.version_info[0]}.{sys.version_info[1]}" / "site-packages"
    libraries.mkdir(parents=True)
    (place / "bin").mkdir()
    (place / "bin/python").symlink_to(python)
    (place / "pyvenv.cfg").write_text(f"home = {Path(python).parent}\ninclude-system-site-packages = false\n")
    for name in LIBRARIES:
        _copy_library(name, libraries)
    return str(place / "bin/python")


def _python_for_all(become: list[str]) -> str:
    """A Python of our version that everybody may run: its compiled libraries are ours."""
    for candidate in (os.path.realpath(sys.executable), "/usr/bin/python3"):
        wanted = tuple(sys.version_info[:2])
        code = f"import os, sys; sys.exit(sys.version_info[:2] != {wanted} or not os.access({candidate!r}, os.X_OK))"
        done = subprocess.run([*become, candidate, "-c", code], capture_output=True, check=False, cwd="/")
        if done.returncode == 0:
            return candidate
    raise Unable(f"no Python {sys.version_info[0]}.{sys.version_info[1]} that another user may run")


def _copy_library(name: str, place: Path) -> None:
    spec = importlib.util.find_spec(name)
    if spec is None or spec.origin is None:
        return
    origin = Path(spec.origin)
    if origin.name == "__init__.py":
        shutil.copytree(origin.parent, place / origin.parent.name)
        for libs in origin.parent.parent.glob(f"*{name}*.libs"):
            shutil.copytree(libs, place / libs.name, dirs_exist_ok=True)
    else:
        shutil.copy(origin, place)


@contextlib.contextmanager
def _process(argv: list[str], env: dict[str, str]) -> Iterator[subprocess.Popen[str]]:
    """A child that ends when its input does."""
    pipe = subprocess.PIPE
    with subprocess.Popen(argv, stdin=pipe, stdout=pipe, text=True, env=env, cwd="/") as process:
        try:
            yield process
        finally:
            assert process.stdin is not None
            with contextlib.suppress(BrokenPipeError):
                process.stdin.close()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()


@contextlib.contextmanager
def _engine(
    root: Path, name: str, address: str, apart: bool, words: list[str], env: dict[str, str], other: Path | None = None
) -> Iterator[subprocess.Popen[str]]:
    task = ["-m", "tests.kinds.engine", str(root), name, address]
    argv = distribution.entered(other, [*distribution.WORDS, *task]) if other else [*words, *task]
    if apart:  # it waits until the cable is there
        argv = [
            "unshare",
            "--net",
            *(["--mount"] if other else []),
            "sh",
            "-c",
            'echo made; read cable; exec "$@"',
            "sh",
            *argv,
        ]
    with _process(argv, env) as process:
        if apart:
            _expect(process, "made")
        yield process


def _join_networks(engines: list[subprocess.Popen[str]]) -> None:
    ip = shutil.which("ip", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin") or "ip"
    one, other = (str(engine.pid) for engine in engines)
    commands = [[ip, "link", "add", "omk0", "netns", one, "type", "veth", "peer", "name", "omk0", "netns", other]]
    for engine, address in zip(engines, ADDRESSES, strict=True):
        inside = ["nsenter", "--net", "--target", str(engine.pid), ip]
        commands += [
            [*inside, "address", "add", f"{address}/24", "dev", "omk0"],
            [*inside, "link", "set", "omk0", "up"],
            [*inside, "link", "set", "lo", "up"],
        ]
    for command in commands:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise Unable(f"{' '.join(command[-6:])}: {done.stderr.strip()}")
    for engine in engines:
        assert engine.stdin is not None
        engine.stdin.write("cable\n")
        engine.stdin.flush()


def _ready(engine: subprocess.Popen[str]) -> str:
    return _expect(engine, "ready").split()[1]


def _expect(process: subprocess.Popen[str], word: str) -> str:
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line.startswith(word):
        raise AssertionError(f"{process.args!r} said {line!r} instead of {word}")
    return line
