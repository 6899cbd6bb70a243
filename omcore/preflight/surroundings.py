"""The surroundings of a process that is to be adopted or to leave its job: parent, session, terminal and pipes.

`findings.py` lists what a process holds.  These are its relations to others, which a deputy must preserve.
`survey.py` gathers them, and `omcore.adoption.adoption_rules` evaluates them.
"""

from __future__ import annotations

import os

import msgspec

from omcore.preflight.file_positions import SharedPosition

ELSEWHERE = 3
"""Among the streams that are a terminal: it is none of them, but is open at another descriptor."""


class StreamTarget(msgspec.Struct, frozen=True):
    """The target of the root process's stdin, stdout or stderr."""

    # "inner" is a pipe between the processes of an adopted tree.
    kind: str  # "tty", "pipe", "output" (a file that others write, too), "file", "null", "closed", "other"
    path: str = ""
    inode: int = 0
    key: str = ""  # as CRIU names it: of a terminal hexadecimal rdev:dev, of a file that takes output its path


class PipePeer(msgspec.Struct, frozen=True):
    """A process outside the tree that holds an end of a pipe of the tree."""

    pid: int
    name: str
    reads: bool


class FurtherPipe(msgspec.Struct, frozen=True):
    """A pipe to the outside that is none of the root's standard streams.  The deputy keeps it at `fd`."""

    fd: int
    inode: int
    reads: bool
    holder: tuple[int, int]  # a process of the tree that has it, and its descriptor


class Surroundings(msgspec.Struct):
    """A snapshot of a process's surroundings; `alive` is False if it did not exist.  Strings are not sanitized."""

    pid: int
    alive: bool = False
    name: str = ""
    command: tuple[str, ...] = ()
    cwd: str = "/"
    start: int = 0
    state: str = ""
    ppid: int = 0
    parent: str = ""
    parent_session: int = 0
    parent_closed: bool = False  # we may not read it, and so not trace it
    controls_jobs: bool = False  # it is an interactive shell
    eldest: bool = False  # of its parent's children
    session: int = 0
    group: int = 0
    tty: int = 0  # device of the controlling terminal; 0: none
    tty_key: str = ""  # CRIU's name for that, if the tree has it open
    tty_holder: tuple[int, int] | None = None  # a process of an adopted tree that has it open, and its descriptor
    tty_group: int = 0  # in the foreground there
    kernel: bool = False
    bits32: bool = False
    split_session: bool = False  # it has begun a session, and an older child is still in the one before
    uids: tuple[int, ...] = ()
    gid: int = 0
    groups: tuple[int, ...] = ()
    seccomp: bool = False
    exe: str = ""
    pids: tuple[int, ...] = ()  # the tree, root first
    users: tuple[int, ...] = ()  # all uids in the tree
    ends: tuple[StreamTarget, StreamTarget, StreamTarget] = (
        StreamTarget("closed"),
        StreamTarget("closed"),
        StreamTarget("closed"),
    )
    makes_terminal: bool = False
    terminals: tuple[str, ...] = ()  # other terminals than its own that the tree has open, and cannot take along
    shared_terminals: tuple[tuple[str, str], ...] = ()  # those that it has made, and that an outsider has: as `fifos`
    inherited_terminals: tuple[tuple[str, str], ...] = ()  # those of which it only shares the master with an outsider
    dead_terminals: tuple[str, ...] = ()  # CRIU's names for those whose window has been closed
    fifos: tuple[tuple[str, str], ...] = ()  # named pipes that a process outside has open, too: path, "cat 4711"
    outside: dict[int, list[PipePeer]] = {}  # by inode: who else holds that pipe
    places: dict[int, str] = {}  # by inode: which descriptor of whom that pipe is, "Descriptor 3 of cat 4711"
    both: tuple[int, ...] = ()  # pipes of 0, 1, 2 of which the tree itself holds the other end
    seekable: tuple[int, ...] = ()  # its "output" streams that do not only append
    redirected: tuple[bool, ...] = ()  # for each of a part's pipes that stands for a file: whether it reads that
    further_pipes: tuple[FurtherPipe, ...] = ()
    turns: tuple[SharedPosition, ...] = ()  # files in which a process outside has the same position
    idle_files: tuple[SharedPosition, ...] = ()  # such files that it has only inherited, and leaves alone
    foreign: tuple[str, ...] = ()  # kinds of namespaces that are neither the machine's nor the engine's own
    apart: tuple[str, ...] = ()  # kinds that are the machine's, and the engine has others
    group_path: str = ""  # of its control group
    limits: tuple[tuple[str, int], ...] = ()  # soft limits of memory, where there are any
    unreadable: bool = False
    takes_keys: bool = False  # it is in the foreground of its input, a terminal that is not in line mode
    edits_line: bool = False  # and tells Enter from ^J, as line editors do and a shell's `read -n` does not
    jobserver: int = 0  # inode of the pipe, named or not, with make's tokens, if others hold it too
    scratch_shared: tuple[
        SharedPosition, ...
    ] = ()  # files in /tmp and its like that a process outside has open; one writes
    network_shared: tuple[SharedPosition, ...] = ()  # the same on a network file system
    traffic_bytes: int = 0  # read and written so far, in the directions in which it has streams to be carried
    nice: int = 0
    sockets: bool = False  # the tree has one open
    stays: bool = False  # OMVIEW_STAY is set in its environment
    named_pipe: str = ""  # one that the tree has open, and that others could still open
    has_children: bool = False  # or has had some
    worker: bool = False  # its calls on pipes, semaphores and files in /tmp are to be forwarded
    for_files: bool = False  # it is a worker only to see /tmp live, and its deputy carries its standard streams
    trapped: bool = False  # it is a worker whose calls that depend on the place are to be trapped
    in_turns: tuple[str, ...] = ()  # files that such a worker's deputy is to write
    relayed: tuple[int, ...] = ()  # the inodes of a worker's sockets to its job
    may_share_memory: bool = False  # its user has allowed that
    regions: tuple[tuple[str, int], ...] = ()  # the shared memory that would be paged from its job's node
    io: tuple[int, int] = (0, 0)  # the reads and writes of its first process so far, and their bytes
    like_parent: bool = False  # it runs the same program
    semaphores: bool = False  # it shares some with its job
    unrest: float = 0.0  # the fraction of samples in which one of a worker's semaphores had changed

    @property
    def outputs(self) -> set[str]:
        """The paths of the output files that stay with the deputy, which writes them."""
        return {end.path for end in self.ends if end.kind == "output"}

    @property
    def forwards_streams(self) -> bool:
        """Whether its deputy makes each read and write of its pipes.  Only so can it seek in its input."""
        return self.worker and (not self.for_files or True in self.redirected)

    @property
    def traps_seeks(self) -> bool:
        """Whether its deputy will seek for it.  A job with trapped calls can have no parts, so only for one process."""
        return bool(self.seekable) and len(self.pids) == 1 and os.uname().machine == "x86_64"

    @property
    def shares_pipe(self) -> bool:
        """Whether a process outside may read from the pipe that is its standard input."""
        return self.ends[0].kind == "pipe" and any(one.reads for one in self.outside.get(self.ends[0].inode, ()))

    @property
    def tty_fds(self) -> tuple[int, ...]:
        """The standard descriptors that refer to the process's terminal."""
        return tuple(fd for fd, end in enumerate(self.ends) if end.kind == "tty")

    @property
    def terminal_at(self) -> tuple[int, ...]:
        """Where an adopted program has its terminal: `tty_fds`, or `ELSEWHERE`."""
        return self.tty_fds or ((ELSEWHERE,) if self.tty_holder else ())

    @property
    def pipe_fds(self) -> tuple[int, ...]:
        """The standard descriptors that are pipes or output files to be relayed; of duplicates, only the first."""
        found: list[int] = []
        for fd, end in enumerate(self.ends):
            if end.kind in ("pipe", "output") and all(self.ends[other].path != end.path for other in found):
                found.append(fd)
        return tuple(found)
