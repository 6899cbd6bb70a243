"""Run CPython's tests and `stress-ng --verify` plainly and as jobs that move without a pause, and compare the results.

Jobs get only a loopback, and the lab has no route out.  The status is 1 if a result differs or a job never moved.
"""

import argparse
import multiprocessing
import os
import pwd
import re
import select
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from functools import partial
from xml.etree import ElementTree

from omcore.errors import NotMovable, OmError, Refused
from tests.generated.as_user import run_as
from tests.generated.hosts import Hosts, below, status_of
from tests.generated.judge import general
from tests.generated.program.paths import remove_tree
from tests.generated.run import OVER
from tests.generated.steps import NODES

PYTHON = "/usr/bin/python3"
MODULES = """
    test_subprocess test_signal test_threading test_socket test_selectors test_io test_tarfile test_queue
    test_asyncio.test_subprocess test_asyncio.test_streams test_asyncio.test_sock_lowlevel test_asyncio.test_unix_events
    test_os test_posix test_shutil test_tempfile test_pathlib test_glob test_fileio test_file test_fileinput
    test_mmap test_fcntl test_gzip test_bz2 test_dbm_dumb test_shelve test_mailbox test_filecmp
    test_fork1 test_wait3 test_wait4 test_popen test_pty test_thread test_threading_local test_threadsignals
    test_threadedtempfile test_select test_poll test_epoll
""".split()
"""The longest first, so that the workers end together."""
ONLY = {
    # The other classes look up names, or need other protocols.
    "test_socket": "BasicTCPTest* BasicUDPTest BasicSocketPairTest NonBlockingTCPTests *FileObjectClassTestCase "
    "TestUnixDomain TestLinuxAbstractNamespace *SCMRightsStreamTest *msgUnixStreamTest InheritanceTest BufferIOTest",
    # The others wait for signals for a minute.
    "test_io": "*Buffered* *IOTest *TextIOWrapperTest",
    "test_signal": "PosixTests WakeupFDTests WakeupSignalTests WakeupSocketSignalTests ItimerTest PendingSignalsTests "
    "RaiseSignalTest PidfdSignalTest",
}
TIMED = (
    "*TestEPoll.test_control_and_wait",
    "*TestEPoll.test_unregister_closed",
    "*SelectorTestCase.test_timeout",
    "*WatcherTests.test_stdin_broken_pipe",
)
"""Tests that fail on any busy machine: they assert or assume that little time passes."""
NEED_TRUSTED_ATTRIBUTES = ("*TestCopy.test_copy2_xattr", "*TestCopy.test_copyxattr*")
"""Only root runs them.  Home serves no attribute in `trusted.*`, so they are skipped on its files."""
ALWAYS_LOCKING = ("lockf",)
"""A move waits for a moment without a short lock, and these may have none.  The tries must not harm them."""
STRESSORS = """
    cpu qsort vm malloc mmap mremap mprotect memfd seal hdd rename link xattr flock lockf fcntl
    timerfd poll sigq fork pthread futex
""".split()
SMALL = {"vm": "16M", "mmap": "8M", "mremap": "8M", "memfd": "8M", "hdd": "8M", "malloc": "4K", "fallocate": "8M"}
STRESS_S, GIVE_UP_S = 3, 400
LEAST_MOVES, MOST_TIMES = 3, 64
"""A module that ends before so many moves is run several times in one job, and a stressor that much longer."""


class Trial:
    """One module or stressor, run once.  Afterwards `results` has the outcome of each test."""

    ring = NODES  # the job goes round these; a move from another node does not count
    options = ()  # of `omview run`
    rest_s = 0.0  # after each move

    def __init__(self, hosts, name, moved, times=1, scratch=True):
        self.hosts, self.name, self.moved, self.times = hosts, name, moved, times
        self.job = "job-" + name.replace(".", "-").replace("_", "-")[-20:]
        self.directory = hosts.directory / f"{name}-{'job' if moved else 'plain'}-{times}"
        self.tmp = f"/tmp/{self.job}" if scratch else str(self.directory / "tmp")
        self.moves, self.refusals, self.failures = 0, Counter(), Counter()
        self.has_left = False
        self.results, self.details = {}, {}

    def is_stressor(self):
        return self.name in STRESSORS

    def is_stuck(self):
        return False

    def command(self):
        if self.is_stressor():
            small = [f"--{self.name}-bytes", SMALL[self.name]] if self.name in SMALL else []
            return [
                shutil.which("stress-ng"),
                "--verify",
                f"--{self.name}",
                "1",
                *small,
                "-t",
                str(STRESS_S * self.times),
            ]
        only = [word for pattern in ONLY.get(self.name, "").split() for word in ("-m", pattern)]
        only += [word for pattern in TIMED + NEED_TRUSTED_ATTRIBUTES for word in ("-i", pattern)]
        return [
            PYTHON,
            "-m",
            "test",
            "--junit-xml",
            str(self.directory / "results.xml"),
            *only,
            *[self.name] * self.times,
        ]

    def run(self):
        self.directory.mkdir()

        def prepare():
            os.mkdir(self.tmp)
            os.chdir(self.tmp)
            os.environ["TMPDIR"] = self.tmp
            os.environ["TZ"] = "UTC"  # what-may-differ.md: without it, a job takes each node's zone
            os.environ.pop("PYTHONPATH", None)
            for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
            os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
            os.dup2(os.open(self.directory / "log", os.O_WRONLY | os.O_CREAT), 1)
            os.dup2(1, 2)
            os.closerange(3, 1024)

        as_job = ["omview", "run", "--name", self.job, "--net", "none", *self.options, "--"] if self.moved else []
        pid = self.hosts.start(prepare, [*as_job, *self.command()])
        ended, deadline = os.pidfd_open(pid), time.monotonic() + GIVE_UP_S
        pause = 0.0
        while not select.select([ended], [], [], pause)[0] and time.monotonic() < deadline and not self.is_stuck():
            pause = self.rest_s if self.moved and self._move() else 0.05
        hangs = not select.select([ended], [], [], 0)[0]
        for child, _ in list(below(pid)):
            with suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        os.close(ended)
        status = status_of(pid)
        self._read("hangs" if hangs else status)
        remove_tree(self.hosts.at_home(self.tmp))
        if hangs:
            self.hosts.down()
            self.hosts.up()
        return self

    def _move(self):
        hosts = self.hosts

        def find():
            view = hosts.wait(hosts.client.snapshot())
            found = [job for job in view.jobs if job.name == self.job and job.state not in OVER and job.pid]
            return found and (found[0].id, next(one.name for one in view.nodes if one.number == found[0].node))

        if not (found := find()):
            return False
        job, node = found
        to = self.ring[(self.ring.index(node) + 1) % len(self.ring) if node in self.ring else 0]
        try:
            hosts.wait(hosts.client.migrate(job, to), GIVE_UP_S)
        except OmError as error:
            if find() and not re.search("ended|does not run here", error.text):
                counter = self.refusals if isinstance(error, Refused | NotMovable) else self.failures
                counter[general(error.text.replace(self.job, "JOB"))] += 1
            return False
        self.moves += node in self.ring
        self.has_left = True
        return True

    def _read(self, status):
        log = (self.directory / "log").read_text(errors="replace")
        self.results["status"], self.details["status"] = status, log[-600:]
        if self.is_stressor():
            self.results["complaints"] = sorted({general(one) for one in re.findall(r" (?:fail|error): (.*)", log)})
            self.results["completed"] = " successful run completed" in log
            self.results["skipped"] = "skipp" in log
        elif (self.directory / "results.xml").exists():
            # Tests put characters into their messages that XML does not allow.
            text = re.sub(r"[\x00-\x08\x0b-\x1f]|&#\d+;", "", (self.directory / "results.xml").read_text("latin-1"))
            for case in ElementTree.fromstring(text).iter("testcase"):
                bad = [one for one in case if one.tag in ("failure", "error", "skipped")]
                if self.results.get(case.get("name"), "ok") != "ok":
                    continue  # an earlier round of the same test has failed
                self.results[case.get("name")] = bad[0].tag if bad else "ok"
                self.details[case.get("name")] = (bad[0].text or "")[-600:] if bad else ""


def compare(hosts, name, trial):
    """Returns whether the results were equal, the job's counts, and the lines to print."""
    began = time.monotonic()
    plain, job = (trial(hosts, name, moved).run() for moved in (False, True))
    is_held = name in ALWAYS_LOCKING
    while not is_held and job.moves < LEAST_MOVES and job.times < MOST_TIMES and job.results == plain.results:
        job = trial(hosts, name, True, 4 * job.times).run()
    failing = [key for key, result in plain.results.items() if result in ("failure", "error")]
    unusable = [*failing, "status"] if failing and job.results["status"] == 0 else failing
    keys = [key for key in plain.results | job.results if key not in unusable]
    differing = [key for key in keys if plain.results.get(key) != job.results.get(key)]
    passed = sum(result == "ok" for result in plain.results.values()) or int(plain.results.get("completed", 0))
    verdict = (
        "DIFFERS" if differing else "DID NOT RUN" if not passed else "same" if job.moves or is_held else "NEVER MOVED"
    )
    counts = Counter(passed=passed, moves=job.moves, refused=job.refusals.total(), failed=job.failures.total())
    lines = [f"{name:34}{row(counts)}{time.monotonic() - began:8.0f}  {verdict}"]
    for word, reasons in (("refused", job.refusals), ("failed", job.failures)):
        lines += [f"    {count} {word}: {reason}" for reason, count in reasons.most_common(3)]
    lines += [f"    not compared, because it fails without omview: {key}" for key in failing]
    for key in differing[:6] or ([] if passed else ["status"]):
        lines.append(f"    {key}: plain {plain.results.get(key)}, job {job.results.get(key)}")
        lines += [f"      | {line}" for line in (job.details.get(key) or plain.details.get(key, "")).splitlines()]
    return verdict == "same", counts, lines


def row(counts):
    return "".join(f"{counts[column]:8}" for column in ("passed", "moves", "refused", "failed"))


def work(names, taken, reports, trial, own):
    """Take names one after the other, in a lab of this worker's own."""
    try:
        with Hosts(own=own) as hosts:
            while True:
                with taken.get_lock():
                    number, taken.value = taken.value, taken.value + 1
                if number >= len(names):
                    break
                reports.put((names[number], *compare(hosts, names[number], trial)))
    except OmError as error:
        print(f"{error.text}\n{error.hint}", file=sys.stderr)
    except KeyboardInterrupt:
        pass
    finally:
        reports.put(None)


def missing_packages(names, stressors=STRESSORS):
    missing = ["stress-ng"] if {*names} & {*stressors} and not shutil.which("stress-ng") else []
    if {*names} & {*MODULES} and subprocess.run(
        [PYTHON, "-c", "import test.test_glob"], capture_output=True
    ).returncode:
        version = subprocess.check_output([PYTHON, "-V"], text=True).split()[1].rpartition(".")[0]
        missing.append(f"libpython{version}-testsuite")
    return missing


def parser_of(module, description, names):
    parser = argparse.ArgumentParser(f"python -m {module}", description=description)
    parser.add_argument("names", nargs="*", metavar="NAME", help=names)
    parser.add_argument("--user", help="for root: run as this ordinary user")
    parser.add_argument("--workers", type=int, default=2, help="so many run at a time, each in a lab of its own")
    return parser


def chosen(parser, words, groups):
    """The names that these words stand for, each once."""
    known = dict.fromkeys(name for group in groups.values() for name in group)
    names = dict.fromkeys(name for word in words for name in groups.get(word, [word]))
    if unknown := [name for name in names if name not in known]:
        parser.error(f"{unknown[0]} is none of these: {' '.join((*groups, *known))}")
    return [*names]


def main():
    parser = parser_of("tests.generated.suites", __doc__, "a module, a stressor, cpython or stress-ng; else all")
    parser.add_argument("--shared", action="store_true", help="work in a directory that all nodes see, not in /tmp")
    asked = parser.parse_args()
    groups = {"cpython": MODULES, "stress-ng": STRESSORS}
    names = chosen(parser, asked.names or groups, groups)
    return run_all(parser, asked, names, partial(Trial, scratch=not asked.shared), missing_packages)


def run_all(parser, asked, names, trial, missing_packages, own=False):
    """Install what is missing, compare each name's plain and moved `trial`, and return the exit status."""
    if (missing := missing_packages(names)) and not os.getuid():
        subprocess.run(["bash", os.path.join(os.path.dirname(__file__), "../../tools/setup/apt.sh"), *missing])
    if missing := missing_packages(names):
        sys.exit(f"Packages are missing. As root: apt-get install {' '.join(missing)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    me = pwd.getpwuid(os.getuid()).pw_name
    if asked.user and asked.user != me:
        if os.getuid() or asked.user not in (one.pw_name for one in pwd.getpwall()):
            parser.error("--user is for root, and takes an account of this machine")
        return run_as(asked.user, [sys.executable, *parser.prog.split()[1:], *sys.argv[1:]])
    print(f"{f'as {me}':34}  passed   moves refused  failed seconds", flush=True)
    forks = multiprocessing.get_context("fork")
    taken, reports, count = forks.Value("i", 0), forks.SimpleQueue(), max(1, min(asked.workers, len(names)))
    arguments = (names, taken, reports, trial, own)
    workers = [forks.Process(target=work, args=arguments, daemon=True) for _ in range(count)]
    for worker in workers:
        worker.start()
    total, good = Counter(), []
    for _ in range(count):
        for name, same, counts, lines in iter(reports.get, None):
            print("\n".join(lines), flush=True)
            total.update(counts)
            good += [name] if same else []
    for worker in workers:
        worker.join()
    print(f"{f'{len(good)} of {len(names)} the same':34}{row(total)}")
    if bad := [name for name in names if name not in good]:
        print(f"Again: {parser.prog} {' '.join(bad)}")
    return int(bool(bad))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
