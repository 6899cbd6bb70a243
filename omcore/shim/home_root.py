"""Home's file system as the root of a pod: what the job opens at the destination are home's own files.

The node's view (`omcore.files.service`) hands the pod a copy of its mounts.  It runs outside the pod, where the job
cannot see or stop it.  The places of the job's table that are the node's are mounted over home's; without a table
these are /proc, /dev, /sys and /run without /run/lock and /run/user.  This node's CRIU appears below /run.
"""

from __future__ import annotations

import codecs
import errno
import os

from omcore.capture.failures import Refused
from omcore.capture.kinds.descriptors import home_locks
from omcore.capture.kinds.descriptors.home_locks import HomeLock
from omcore.capture.temp_files.home_search import TRIPWIRES
from omcore.capture.temp_files.run_places import OF_HOME
from omcore.capture.transaction import Transaction
from omcore.host.linux import syscalls
from omcore.shim import held_locks, mixed_root, view_calls
from omcore.shim.file_mounts import read_only
from omcore.shim.protocol import HomeSpec

CRIU = "/run/omview/criu"
"""Where the pod finds this node's CRIU."""
_OWN = ["/proc", "/dev", "/sys", "/run"]
_ANSWER_S = 20.0
_RELEASED = "Try again when it has released the lock."


class HomeRoot:
    """Mounts home's file system, by `PodConfig.home`, which `omcore.files.home_mount.root_of` makes."""

    def __init__(self, home: HomeSpec) -> None:
        """Call it before the pod's masks hide the view's socket."""
        codecs.lookup("ascii")  # a later import would read home's files, which may hold another Python
        self._criu, self._grant = home.criu, home.grant
        is_whole = not (home.at_home or home.on_node)
        self._at_home = ["/", *OF_HOME] if is_whole else home.at_home
        self._on_node = home.on_node or _OWN
        self.cached_twice, self.direct_appends = home.cached_twice, home.direct_appends
        self._passages = list(home.passages)
        self.names = home.names
        self._attach = view_calls.Attach(self._grant, home.independent, home.mounts, bool(home.in_memory))
        self.in_memory = home.in_memory
        self.time_zone = home.time_zone
        self.view = os.open(home.view, os.O_PATH | os.O_CLOEXEC)

    def become(self, private: list[str]) -> list[str]:
        """In the pod's first process: change to the new root; see `mixed_root.enter`."""
        if self._criu:
            os.makedirs(CRIU, 0o755)
            os.chmod(os.path.dirname(CRIU), 0o755)
            syscalls.mount(self._criu, CRIU, flags=syscalls.MS_BIND | syscalls.MS_REC)
            read_only(CRIU)
        _, (mounts, *tripwires) = view_calls.ask(self.view, self._attach, _ANSWER_S)
        for mount in tripwires:
            os.makedirs(TRIPWIRES)
            syscalls.attach_mounts(mount, TRIPWIRES)
            os.close(mount)
        try:
            return mixed_root.enter(mounts, list(self._at_home), list(self._on_node), private, self._passages)
        finally:
            os.close(mounts)

    def begin(self, points: list[str]) -> None:
        """Tell the view that the pod has its mounts on `points`, and that what follows is the job's use of home."""
        view_calls.ask(self.view, view_calls.Begin(self._grant, tuple(map(os.fsencode, points))), _ANSWER_S)

    def inside(self, argv: list[str]) -> list[str]:
        """Rewrite CRIU's command line for the paths that CRIU has under the new root."""
        if not self._criu:
            return argv
        return [CRIU + word[len(self._criu) :] if word.startswith(self._criu + "/") else word for word in argv]

    def barrier(self, arriving: bool = False) -> view_calls.Standing:
        """Bring the job's changes home, and home's changes here.  Raises `Refused` if its files are not right."""
        try:
            standing = view_calls.ask(self.view, view_calls.Barrier(self._grant, arriving), _ANSWER_S)[0].standing
        except OSError as error:
            hint = "Check its home with: omview nodes"
            raise Refused(f"its home's files cannot be reached: {error.strerror}", hint) from error
        if trouble := standing.lost or standing.late_error:
            raise Refused(trouble, "Start the job again.")
        return standing

    def save_locks(self, images: int, pids: list[int], hand_over: Transaction | None) -> list[HomeLock]:
        """Make a barrier for a frozen job, add its locks to its images, and return them; raises `Refused`.

        With `hand_over`, home keeps them for a copy that uses its files too, until one resumes or that is rolled back.
        """
        locks, others = held_locks.place(self.barrier().locks, pids)
        for path in (os.fsdecode(lock.path) for lock in others):
            if not home_locks.is_of_java(path):
                raise Refused(f"it has locked {path} and then closed it, and such a lock cannot be saved", _RELEASED)
        if locks:
            home_locks.add(images, home_locks.IMAGE if hand_over else home_locks.OF_CRIU, locks)
        if locks and hand_over:
            hand_over.on_rollback("its locks", self.settle_locks)
            try:
                view_calls.ask(self.view, view_calls.OfferLocks(self._grant), _ANSWER_S)
            except OSError as error:
                if error.errno != errno.EBUSY:
                    raise
                text = "it shares an SQLite database in WAL mode with another job on its node"
                raise Refused(text, "Try again when one of them has closed the database.") from error
        return locks

    def refuse_waiters(self) -> None:
        """Raise `Refused` if a program at home waits for one of the frozen job's locks."""
        try:
            view_calls.ask(self.view, view_calls.OfferLocks(self._grant, to_home=True), _ANSWER_S)
        except BlockingIOError as error:
            text = "a program at its home waits for one of its locks, and would get that during the move"
            raise Refused(text, _RELEASED) from error

    def locks_of(self, pids: list[int]) -> list[HomeLock]:
        """Return the locks that home holds for these stopped processes; raises OSError."""
        standing = view_calls.ask(self.view, view_calls.AskStanding(self._grant), _ANSWER_S)[0].standing
        return held_locks.place(standing.locks, pids)[0]

    def is_own_file(self, device: str, inode: int) -> bool:
        """Return whether the job has created an open file here, and holds no lock of fcntl() on it."""
        try:
            return view_calls.ask(self.view, view_calls.AskOwnFile(self._grant, device, inode), _ANSWER_S)[0].is_own
        except OSError:
            return False  # at home, the mapping is right in any case

    def request_file(self, path: str) -> int:
        """Ask for a mount of one of home's files.  Returns the connection for `receive_file`; raises OSError."""
        return view_calls.begin(self.view, view_calls.MountFile(self._grant, os.fsencode(path)), [])

    def receive_file(self, connection: int) -> int:
        """Return the mount that a readable connection brings, and close that; raises OSError."""
        try:
            reply, mounts = view_calls.receive(connection, _ANSWER_S)
        finally:
            os.close(connection)
        view_calls.reply_of(reply)
        return mounts[0]

    def wanted_keys(self) -> str:
        """Return where the keys are for which the view has stopped the job last; raises OSError."""
        return view_calls.ask(self.view, view_calls.AskStanding(self._grant), _ANSWER_S)[0].standing.wanted_keys

    def refuse_locks(self, pids: list[int]) -> None:
        """Raise `Refused` if home holds a lock for one of these processes."""
        for lock in self.locks_of(pids):
            path = os.readlink(f"/proc/{lock.pid}/fd/{lock.fd}")
            raise Refused(f"it holds a lock on {path} at its home", _RELEASED)

    def settle_locks(self, restored: bool = False) -> None:
        """Leave the job's locks to this copy alone.  Call it before the copy runs."""
        view_calls.ask(self.view, view_calls.SettleLocks(self._grant, restored), _ANSWER_S)
