"""Run other people's programs in a directory that only home has, plainly and as jobs that move between other nodes.

Jobs have `--files home` and only a loopback.  The status is 1 if a result differs or a job never moved.
"""

import hashlib
import os
import shutil
import stat
import subprocess
import sys
from fnmatch import fnmatch
from pathlib import Path

from tests.generated import suites
from tests.generated.steps import NODES

SCRIPTS = Path(__file__).with_name("file_work")
MODULES = """
    test_os test_shutil test_posix test_tempfile test_mmap test_fcntl test_fileio
    test_io test_tarfile test_pathlib test_glob test_file test_fileinput test_gzip test_dbm_dumb test_shelve
    test_mailbox test_filecmp
""".split()
STRESSORS = """
    hdd rename link flock lockf dir
    access chmod dentry fallocate fcntl filename lockofd symlink touch utime xattr
""".split()
PROGRAMS = {
    "pip": {"python3-venv": "ensurepip", "python3-setuptools": "setuptools", "python3-wheel": "wheel"},
    "git": {"git": ""},
    "make": {"make": "", "gcc": ""},
    "hdf5": {"python3-h5py": "h5py"},
    "sqlite": {},
}
"""Each is a script in `SCRIPTS`.  It needs these packages, each known by a module, or else by its command."""
GROUPS = {
    "usual": [*PROGRAMS, *MODULES[:7], *STRESSORS[:6]],
    "all": [*PROGRAMS, *MODULES, *STRESSORS],
    "programs": [*PROGRAMS],
    "cpython": MODULES,
    "stress-ng": STRESSORS,
}
VARYING = ("*/.git/index", "*.pyc", "*/wal.db")
"""Files that hold inode numbers, times, or a count of who wrote after whom.  Their content is not compared."""
AWAY = f'while [ "$(uname -n)" = {NODES[0]} ]; do sleep 0.1; done; exec "$@"'
ROUNDS = 'for n in $(seq $1); do mkdir work; (cd work; exec sh -eu "$0" >output) || exit; mv work round-$n; done'
"""Each round works under the same path, which programs write into their files."""


class Trial(suites.Trial):
    """A run in home's own directory.  The job begins its work once it has left home, and never returns."""

    ring = NODES[1:]
    options = ("--files", "home")
    rest_s = 0.5  # a job that is frozen most of the time would not finish

    def __init__(self, hosts, name, moved, times=1):
        super().__init__(hosts, name, moved, times)
        self.tmp = str(hosts.own / name)

    def is_stressor(self):
        return self.name in STRESSORS

    def is_stuck(self):
        """A job that cannot leave home would wait for ever."""
        return not self.has_left and self.refusals.total() + self.failures.total() >= 10

    def command(self):
        if self.name in PROGRAMS:
            command = ["/bin/sh", "-ec", ROUNDS, str(SCRIPTS / f"{self.name}.sh"), str(self.times)]
        else:
            command = super().command()
        return ["/bin/sh", "-c", AWAY, "-", *command] if self.moved else command

    def _read(self, status):
        super()._read(status)
        for node in self.ring:
            self.results[f"files on {node}'s own disk"] = os.listdir(self.hosts.at(node, self.hosts.own))
        if self.name in PROGRAMS:
            top = self.hosts.at_home(self.tmp)
            first, *others = (describe(top / f"round-{number + 1}") for number in range(self.times))
            self.results |= next((other for other in others if other != first), first)
            self.results["completed"] = status == 0


def describe(top):
    """What home's disk has in a tree: each name's kind, mode, links and content."""
    found = {}
    for path in sorted(top.rglob("*")):
        info = path.lstat()
        what = [stat.filemode(info.st_mode)]
        if stat.S_ISLNK(info.st_mode):
            what += [os.readlink(path)]
        elif path == top / "output":
            what += [path.read_text(errors="replace")]
        elif stat.S_ISREG(info.st_mode) and not any(fnmatch(str(path), pattern) for pattern in VARYING):
            what += [info.st_nlink, info.st_size, hashlib.sha256(path.read_bytes()).hexdigest()[:16]]
        found[f"./{path.relative_to(top)}"] = what
    return found


def missing_packages(names):
    def has(package, module):
        if not module:
            return shutil.which(package)
        return not subprocess.run([suites.PYTHON, "-c", f"import {module}"], capture_output=True).returncode

    needed = {package: module for name in names for package, module in PROGRAMS.get(name, {}).items()}
    others = suites.missing_packages(names, STRESSORS)
    return [package for package, module in needed.items() if not has(package, module)] + others


def main():
    parser = suites.parser_of("tests.generated.home_files", __doc__, f"a case, or {', '.join(GROUPS)}; else usual")
    asked = parser.parse_args()
    names = suites.chosen(parser, asked.names or ["usual"], GROUPS)
    if not asked.user and not os.access("/dev/fuse", os.R_OK | os.W_OK):
        sys.exit("You may not open /dev/fuse. As root, this opens it for one run: make test-files AS=USER")
    return suites.run_all(parser, asked, names, Trial, missing_packages, own=True)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
