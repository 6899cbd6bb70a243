"""`make test-kinds`: move programs that people run, and small ones of every kind, as root and as an ordinary user;
write down in docs/reference/what-moves.md what became of them.
KINDS="redis java" repeats just these, and the page stays whole.

Installs the packages that they need.  Some of the small ones go to an engine on another distribution of Linux, too,
which debootstrap makes the first time (minutes).
"""

from __future__ import annotations

import os
import queue
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

import msgspec

from omcore.types import Files
from tests.kinds import adopted, distribution, page, results
from tests.kinds.judge import faults, promised, root_is_weak
from tests.kinds.pair import Unable, Who, pair, user_words
from tests.kinds.programs import PROGRAMS, Program
from tests.kinds.results import Results
from tests.kinds.table import IMPOSSIBLE, KINDS, Kind
from tests.kinds.trial import CONDA, LIBRARIES, Trial

ELSEWHERE = "distribution"
"""What to name for just the moves to another distribution."""
SAVED, ADOPTED = "saved", "adopted"
"""With these words, programs are only saved and resumed, or only adopted."""
TRAVELLERS = ("python", "bash-pipeline", "shell-starts", "perl", "sqlite", "node")
WAYS: tuple[Files, ...] = ("check", "ship", "home")
ACCOUNT = "5"
"""`games`: programs want a user who has a name, and nothing runs as this one."""
CORES_EACH = 4
"""A program, its engines and CRIU keep so many busy at times."""
GIVE_UP_S = 600.0
Note = Callable[[Program, Trial], None]


def install(packages: Iterable[str], libraries: Iterable[str]) -> set[str]:
    """Get what is missing, from Debian and from PyPI; returns what is missing still."""
    missing = sorted({package for package in packages if not _there(package)})
    if missing and os.geteuid() == 0 and shutil.which("apt-get"):
        print(f"installing {' '.join(missing)} ...", flush=True)
        env = {**os.environ, "DEBIAN_FRONTEND": "noninteractive"}
        subprocess.run(["apt-get", "-qq", "update"], env=env, check=False, stdout=subprocess.DEVNULL)
        words = [
            "apt-get",
            "-qq",
            "-y",
            "-o",
            "DPkg::Lock::Timeout=600",
            "install",
            "--no-install-recommends",
            *missing,
        ]
        subprocess.run(words, env=env, check=False, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    wanted = sorted(set(libraries))
    if wanted and os.geteuid() == 0:
        if not (LIBRARIES / "bin/pip").exists():
            subprocess.run(["/usr/bin/python3", "-m", "venv", "--system-site-packages", str(LIBRARIES)], check=False)
        words = [str(LIBRARIES / "bin/pip"), "install", "--quiet", "--disable-pip-version-check", *wanted]
        if subprocess.run(words, check=False).returncode:
            missing += wanted
    return {package for package in missing if package in wanted or not _there(package)}


def install_from_conda(packages: Iterable[str]) -> set[str]:
    """Get what is missing from conda-forge, if micromamba is here; returns what is missing still."""

    def missing() -> set[str]:
        return {name for name in packages if not any(CONDA.glob(f"conda-meta/{name}-[0-9]*.json"))}

    if missing() and os.geteuid() == 0 and shutil.which("micromamba"):
        verb = "install" if CONDA.exists() else "create"
        subprocess.run(["micromamba", verb, "-qy", "-p", str(CONDA), "-c", "conda-forge", *missing()], check=False)
    return missing()


def _there(package: str) -> bool:
    words = ["dpkg-query", "-W", "-f", "${db:Status-Status}", package]
    return subprocess.run(words, capture_output=True, check=False).stdout == b"installed"


def try_programs(who: Who, chosen: Sequence[Program], found: Results, way: str = "") -> None:
    """Try programs, as many at once as this machine bears, and save each result as it comes."""
    cache = Path("/var/cache/omview-kinds") if os.geteuid() == 0 else Path.home() / ".cache/omview-kinds"
    cache.mkdir(exist_ok=True)
    cache.chmod(0o1777)
    tasks: queue.SimpleQueue[Program] = queue.SimpleQueue()
    for program in chosen:
        if program.only in ("", who):
            tasks.put(program)
    with tempfile.TemporaryDirectory(prefix="omview-kinds-", dir=cache) as home:
        if who == "root" or os.geteuid():
            words, env = [sys.executable, "-P"], dict(os.environ)
        else:
            words, env = user_words(Path(home), ACCOUNT)
            env |= {"USER": "games", "SHELL": "/bin/bash"}
        argv = [*words, "-m", "tests.kinds.trial", str(cache), way]
        if way == ADOPTED:
            argv, env = _adopting(who, cache, words, env), dict(os.environ)
        count = max(1, (os.cpu_count() or 1) // CORES_EACH)
        lock, version = threading.Lock(), results.version()

        def note(program: Program, trial: Trial) -> None:
            with lock:
                one = results.judge(program, trial, version)
                if way == SAVED:
                    found.saved[program.name] = one
                else:
                    (found.adopted if way else found.programs).setdefault(program.name, {})[who] = one
                results.save(found)
                freeze = f"  frozen {trial.freeze_s:.2f} s" if trial.freeze_s else ""
                print(f"{one.came:8} {who:4} {program.name:18} {one.says}{freeze}", flush=True)

        workers = [threading.Thread(target=_work, args=(argv, env, tasks, note)) for _ in range(count)]
        for worker in workers:
            worker.start()
        try:
            for worker in workers:
                worker.join()
        finally:
            while not tasks.empty():  # somebody pressed ^C
                tasks.get()


def _adopting(who: Who, cache: Path, python: list[str], env: dict[str, str]) -> list[str]:
    """Return the command of root's tester, which has `who` adopt programs."""
    tester = [sys.executable, "-P", "-m", "tests.kinds.adopted", str(cache)]
    if who == "root":
        return [*tester, "0", *python]
    own = {**env, "XDG_RUNTIME_DIR": adopted.OWN, "XDG_STATE_HOME": f"{adopted.OWN}/state"}
    return [*tester, ACCOUNT, "env", "-i", *(f"{name}={value}" for name, value in own.items()), *python]


def _work(argv: list[str], env: dict[str, str], tasks: queue.SimpleQueue[Program], note: Note) -> None:
    """Feed programs to one tester process, and restart the tester when it hangs or fails."""
    while not tasks.empty():
        pipe = subprocess.PIPE
        with subprocess.Popen(argv, stdin=pipe, stdout=pipe, text=True, env=env, cwd="/") as tester:
            assert tester.stdin is not None
            assert tester.stdout is not None
            while True:
                try:
                    program = tasks.get_nowait()
                except queue.Empty:
                    break
                tester.stdin.write(f"{program.name}\n")
                tester.stdin.flush()
                watch = threading.Timer(GIVE_UP_S, tester.terminate)
                watch.start()
                line = tester.stdout.readline()
                watch.cancel()
                if not line:
                    note(program, Trial(program.name, harm="omview's lab hung, or its tester failed"))
                    break
                note(program, msgspec.json.decode(line, type=Trial))
            tester.stdin.close()


def try_kinds(who: Who, kinds: Sequence[Kind], weak: bool, found: Results) -> list[str]:
    """Move the small test programs one by one; returns the deviations from the table."""
    wrong = []
    with pair(who) as both:
        for kind in kinds:
            if promised(kind, who, weak) == IMPOSSIBLE or both.lacks(kind):
                continue
            outcome = both.run(kind)
            found.kinds.setdefault(kind.name, {})[who] = results.seen(kind, outcome)
            faulty = faults(kind, who, outcome, weak)
            print(f"{'ok ' if not faulty else 'BAD'}  {who:4}  {kind.name:18} {outcome.refused}", flush=True)
            wrong += [f"{kind.name} as {who}: {fault}" for fault in faulty]
    return wrong


def travel(root: Path, kinds: Sequence[Kind], weak: bool, found: Results) -> list[str]:
    """Move small programs to an engine on the distribution below `root`; returns the deviations from the table."""
    wrong = []
    found.far, found.there = {}, distribution.release(root)
    with pair("root", root) as both:
        for kind in kinds:
            for way in WAYS:
                outcome = both.run(kind, way)
                found.far.setdefault(kind.name, {})[way] = results.seen(kind, outcome)
                refused = way == "check" and outcome.refused.startswith("file_")
                refused |= (way, outcome.refused) == ("home", "sqlite_copy")
                faulty = [] if refused else faults(kind, "root", outcome, weak)
                print(f"{'ok ' if not faulty else 'BAD'}  {way:5} {kind.name:18} {outcome.refused}", flush=True)
                wrong += [f"{kind.name} with --files {way}: {fault}" for fault in faulty]
    return wrong


def main(words: Sequence[str]) -> int:
    """Try the named programs and kinds, or all; returns the exit status."""
    only = {SAVED, ADOPTED}.intersection(words)
    names = set(words) - only or {*PROGRAMS, *(() if only else (*KINDS, ELSEWHERE))}
    if unknown := sorted(names - {*PROGRAMS, *KINDS, ELSEWHERE}):
        print(f"there is no kind {unknown[0]}: {' '.join([*PROGRAMS, *KINDS, ELSEWHERE])}", file=sys.stderr)
        return 2
    kinds = [kind for name, kind in KINDS.items() if name in names and not only]
    programs = [program for name, program in PROGRAMS.items() if name in names]
    travellers = [KINDS[name] for name in TRAVELLERS if ELSEWHERE in names]
    packages = [package for program in programs for package in program.packages.split()]
    packages += [package for kind in (*kinds, *travellers) for package in kind.packages]
    libraries = {package for program in programs for package in program.pypi.split()}
    missing = install(
        [*packages, *(["debootstrap"] if travellers else []), *(["python3-venv"] if libraries else [])], libraries
    )
    missing |= install_from_conda({package for program in programs for package in program.conda.split()})
    kinds = [kind for kind in kinds if not missing & set(kind.packages)]
    programs = [one for one in programs if not missing & {*one.packages.split(), *one.pypi.split(), *one.conda.split()}]
    weak, found = root_is_weak(), results.load()
    wrong: list[str] = []
    whos: tuple[Who, ...] = ("root", "user") if os.geteuid() == 0 else ("user",)
    for who in whos:
        try:
            wrong += try_kinds(who, kinds, weak, found) if kinds else []
            if programs and not only:
                try_programs(who, programs, found)
            moved = {name for name, by in found.programs.items() if who in by and by[who].came == "exact"}
            if programs and who == "user" and only != {ADOPTED}:
                try_programs(who, [one for one in programs if one.name in moved], found, SAVED)
            if programs and os.geteuid() == 0 and only != {SAVED}:
                try_programs(who, [one for one in programs if not one.options and not one.only], found, ADOPTED)
        except Unable as error:
            print(f"not as {who}: {error}", file=sys.stderr)
    if travellers:
        root = distribution.make()
        if root is None:
            print("no other distribution: that takes root and debootstrap", file=sys.stderr)
        else:
            wrong += travel(root, travellers, weak, found)
    results.save(found)
    page.write(found)
    print(f"written: {page.DOCUMENT.name}")
    for package in sorted(missing):
        print(f"not tried for want of a package: {package}", file=sys.stderr)
    for fault in wrong:
        print(f"! {fault}", file=sys.stderr)
    came = [found.saved.get(program.name) for program in programs]
    for table in (found.programs, found.adopted):
        came += [one for program in programs for one in table.get(program.name, {}).values()]
    bad = [one for one in came if one and one.came in ("wrong", "damaged")]
    return 1 if wrong or bad else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
