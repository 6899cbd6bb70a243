"""The options for returning a job's files to the moment of its image, and the steps that do it."""

from __future__ import annotations

from typing import Literal, NamedTuple

import msgspec

from omcore.checkpoints.recovery.files.executor import Name
from omcore.checkpoints.recovery.files.saved_files import Saved

Action = Literal["rename", "make", "create", "cut", "replace", "remove", "rmdir", "chmod"]
_SERVER_AHEAD_NS = 900 * 10**9  # a file server stamps files by its own clock


class Step(NamedTuple):
    """One rollback action on one path.  "make" creates a directory, named pipe or link, and "create" a regular file."""

    action: Action
    file: Saved
    source: str = ""  # of "rename"
    modes: tuple[int, int] = (0, 0)  # before and after "chmod"
    closed: bool = False  # a file that the job did not have open
    owners: dict[str, int] | None = None  # of its path and those above, at the checkpoint; -1: not known

    @property
    def name(self) -> Name:
        """Its path, for the executor."""
        return Name.of(self.file.path, self.owners)


class Restart(msgspec.Struct, frozen=True):
    """The options for rolling back a job's files during a restart."""

    images: str  # "" if not unpacked; an untouched inode is then trusted
    hidden: tuple[str, ...]  # directories that no job may touch
    same_node: bool  # the job saw these mounts and this /tmp
    as_is: bool
    aside: str = ""  # removed data is kept below this directory, under its original path
    put_back: bool = False
    command: str = "omview restore JOB"  # for hints
    older: tuple[Saved, ...] = ()  # stands in for `SavedFiles.inputs`
    running: bool = False  # the job is not lost, so it has its files open itself
    at_ns: int = 0  # the time of the freeze, by this node's clock
    rested: bool = False  # the job has not run since, so whatever has changed is the work of others
    began_ns: int = 0  # when the job began, by this node's clock
    private: tuple[str, ...] = ()  # scratch directories that its new pod does not share with this node
    same_places: tuple[str, ...] = ()  # scratch directories that are the very ones of the image, without a reboot
    from_save: bool = False  # the image has all that the user has written to /tmp and the like, not only the job
    suspended: bool = False  # the job has only paused, and the user has no file that should be complete
    lost_ns: int = 1 << 62  # since when the job has certainly not run
    image: str = "the checkpoint"  # what messages call it
    records: bool = True  # the job continues its undo log, if it has one
    recorded: bool = False  # an undo log has all that the job has done to its files
    gap: str = ""  # why its log may not
    undone: frozenset[str] = frozenset()  # the names that the log answers for
    spared: frozenset[str] = frozenset()  # open logs to which others have appended too

    def with_option(self, option: str = "") -> str:
        """Return the command that tries again, with the options given so far and this one."""
        given = {"--as-is": self.as_is, "--put-back": self.put_back}
        return " ".join((self.command, *(word for word, said in given.items() if said or word == option)))

    def is_after_loss(self, stamp_ns: int, on_network: bool) -> bool:
        """Return whether a file's time shows that the job cannot have caused it."""
        return stamp_ns > self.lost_ns + _SERVER_AHEAD_NS * on_network

    def after(self, step: str) -> str:
        """Return the hint to try again after this step."""
        return f"{step}, then: {self.with_option()}"
