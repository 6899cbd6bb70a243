"""A job's files in a temporary directory: saved from a real process, without CRIU, and then rolled back."""

import contextlib
import fcntl
import os
import signal
import stat
import time
from pathlib import Path

import pytest

from omcore.capture import criu_images
from omcore.capture.outsider import streams_at_rest
from omcore.checkpoints.recovery.files import open_files, rollback
from omcore.checkpoints.recovery.files.inodes import born_ns
from omcore.checkpoints.recovery.files.plan_types import Restart
from omcore.checkpoints.recovery.files.saved_files import LIST, SavedFiles
from omcore.checkpoints.recovery.files.undo.plan import UndoPlan
from omcore.errors import Refused
from omcore.protocol import records
from omcore.protocol.codec import pack, unpack
from omcore.shim.lifecycle.recording import ENTRY
from omcore.types import replace
from tests.checkpoints.idle import idle_process

SECOND = 10**9
STRANGER = 4711
_COARSE_CLOCK = 5  # by which the kernel stamps files
_FLAGS = {"reads": os.O_RDONLY | os.O_NONBLOCK, "appends": os.O_WRONLY | os.O_APPEND, "writes": os.O_RDWR}

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root gives files away")


def moment():
    """Return a time that is after the stamps of all files so far, and before those of all later ones."""
    now = time.time_ns()
    while time.clock_gettime_ns(_COARSE_CLOCK) <= now:
        time.sleep(0.001)
    return now


def tree(top):
    """Return the text of each file below a directory by its relative name; None for what is not a regular file."""
    paths = (Path(directory, name) for directory, inner, names in os.walk(top) for name in (*inner, *names))
    return {str(one.relative_to(top)): one.read_text() if stat.S_ISREG(one.lstat().st_mode) else None for one in paths}


class Files:
    """The job works in `work`, and `tmp` is its node's /tmp.  Names are relative to `work`."""

    def __init__(self, top, stack):
        self.work, self.tmp, self.images, self.aside = (top / name for name in ("work", "tmp", "images", "aside"))
        for directory in (self.work, self.tmp, self.images):
            directory.mkdir(0o755)
        self.pids = []
        self._stack = stack
        self.begin()

    def begin(self):
        """The job begins now: what is there already is not of its making."""
        self.began_ns = moment()

    def needs_birth_times(self):
        if not born_ns(str(self.work)):
            pytest.skip("this file system does not tell when a file was made")

    def write(self, name, text, mode="w"):
        path = self.work / name
        path.parent.mkdir(parents=True, exist_ok=True)
        with open(path, mode) as file:
            file.write(text)
        return path

    def append(self, name, text):
        return self.write(name, text, "a")

    def program(self, cwd="/", prepare=lambda fd: None, **uses):
        """Start a process that has files open: `reads`, `appends` and `writes` name one each, or several."""
        fds = []
        for use, names in uses.items():
            for name in names if isinstance(names, list) else [names]:
                fds.append(os.open(self.work / name, _FLAGS[use]))
                prepare(fds[-1])
        process = self._stack.enter_context(idle_process(self.work / cwd, fds))
        for fd in fds:
            os.close(fd)
        self.pids.append(process.pid)
        return process

    def leaseholder(self, name, cwd="/"):
        def lease(fd):
            try:
                fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            except OSError:
                os.close(fd)
                pytest.skip("no leases on this file system")
            fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # unlike SIGIO, it would not end the tests

        return self.program(cwd, lease, writes=name)

    def save(self, job, most_bytes=1 << 20, apart=(), sockets=(), temporary=None):
        """Save the files of a process.  `temporary`: what it has made in /tmp, if its calls are trapped."""
        state = {
            "version": criu_images.RELAY_VERSION,
            "relay": records.plain(streams_at_rest([], [1, 2, 3], None, shared=False)),
        }
        state["socket_names"] = [str(self.work / name) for name in sockets]
        if temporary is not None:
            state[ENTRY.key] = {"temporary": list(map(str, temporary)), "disks": []}
        with self.opened_images() as images:
            criu_images.write_relay(images, state)
            found = open_files.save(open_files.Saving(job.pid, apart, most_bytes, True, self.began_ns), images)
            open_files.finish(found, images)
        self.at_ns = moment()
        return found

    def checkpoint(self, cwd=".", prepare=lambda fd: None, **more):
        """Save the files of a job, as by `program` and `save`, and lose the job."""
        job = self.program(cwd, prepare, **{use: more.pop(use) for use in _FLAGS if use in more})
        self.save(job, **more)
        job.communicate()

    @contextlib.contextmanager
    def opened_images(self):
        fd = os.open(self.images, os.O_DIRECTORY)
        try:
            yield fd
        finally:
            os.close(fd)

    @property
    def saved(self):
        return unpack((self.images / LIST).read_bytes(), SavedFiles)

    def edit(self, **fields):
        (self.images / LIST).write_bytes(pack(replace(self.saved, **fields)))

    def on_another_disk(self):
        """Return the options of a restart on a node that has directories of the same names, but not the job's."""
        self.edit(nodes={path: replace(node, identity="elsewhere 1") for path, node in self.saved.nodes.items()})
        return {"same_node": False}

    def restart(self, **options):
        usual = Restart(str(self.images), hidden=(), same_node=True, as_is=False, aside=str(self.aside))
        return replace(usual, **{"at_ns": self.at_ns, "began_ns": self.began_ns} | options)

    def check(self, **options):
        restart = self.restart(**options)
        return rollback.check_known(restart, self.saved, UndoPlan(restart, self.saved))

    def roll_back(self, **options):
        return rollback.carry_out(self.restart(**options))

    def refusal(self, **options):
        """Return the text and hint with which a rollback is refused, with relative names.  It must change nothing."""
        before = tree(self.work), tree(self.tmp)
        with pytest.raises(Refused) as refused:
            self.roll_back(**options)
        assert (tree(self.work), tree(self.tmp)) == before
        return self.relative(f"{refused.value.text} {refused.value.hint}")

    def relative(self, text):
        return text.replace(f"{self.work}/", "").replace(str(self.tmp), "/tmp").replace(str(self.work), ".")

    def set_aside(self, top=None):
        return tree(f"{self.aside}{top or self.work}")
