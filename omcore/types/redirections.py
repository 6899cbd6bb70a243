"""Where the caller of `omview run` has redirected a job's standard streams."""

from __future__ import annotations

from typing import Annotated

import msgspec

from omcore.types.input_mark import ByteCount

LONGEST_INPUT = 128 << 10
"""What a request can carry of a job's input."""

FilePath = Annotated[str, msgspec.Meta(max_length=4096, pattern=r"\A[^\x00]*\Z")]
_Small = Annotated[int, msgspec.Meta(ge=0, lt=1 << 31)]


class RedirectedFile(msgspec.Struct, frozen=True):
    """A regular file behind descriptor 0, 1 or 2, as the job finds it."""

    number: int
    position: ByteCount
    size: ByteCount
    appends: bool = False
    path: FilePath = ""  # of an output that has a name
    inode: int = 0
    is_near: bool = False  # it is on the disk of the job's directory


class NamedFile(msgspec.Struct, frozen=True):
    """A regular file of the caller that the job's node opens itself, if `path` has this inode and change time there."""

    number: _Small
    path: FilePath
    flags: _Small  # of open(2)
    position: ByteCount
    inode: int
    changed_ns: int  # 0 for any
    is_shared: bool = True  # whether a program besides `omview run` may have this open file
    grows_since_ns: int = 0  # of an output, to which others may append: any change time from this one on fits too


class OwnInput(msgspec.Struct, frozen=True):
    """A standard input that the job's node opens in place of a pipe: `path` at `offset`, or else a file with `data`.

    If `path` no longer has the `fingerprint`, the job gets `data` in its place, or without a copy does not start.
    """

    path: FilePath = ""
    offset: ByteCount = 0
    data: Annotated[bytes, msgspec.Meta(max_length=LONGEST_INPUT)] = b""
    fingerprint: Annotated[str, msgspec.Meta(max_length=64)] = ""  # "" for any
    has_copy: bool = False  # `data` is all of `path`


class Redirections(msgspec.Struct, frozen=True):
    """What a job's pipes must do beyond carrying bytes."""

    joined: bool = False  # output and errors go to one place, in their order
    shares_input: bool = False  # what the job does not read stays for the caller
    files: tuple[RedirectedFile, ...] = ()  # the job can seek in them
    own_input: OwnInput | None = None
    named: Annotated[tuple[NamedFile, ...], msgspec.Meta(max_length=64)] = ()  # in place of their pipes
    lockable: Annotated[
        tuple[_Small, ...], msgspec.Meta(max_length=64)
    ] = ()  # regular files above 2 that the caller locks
    shared: Annotated[tuple[_Small, ...], msgspec.Meta(max_length=2)] = ()  # outputs that a job at home takes over
    shared_at: Annotated[bytes, msgspec.Meta(max_length=64)] = b""  # from this abstract socket

    def given_output(self, number: int, at_home: bool) -> str:
        """Return the path of the file that the job is to have itself as descriptor 1 or 2, or ""."""
        wanted = 1 if self.joined else number
        if at_home and wanted in self.shared:
            return next((one.path for one in self.files if one.number == wanted), "")
        return next((one.path for one in self.named if one.number == wanted), "")

    def with_appends_forwarded(self) -> Redirections:
        """Return these for a node that gets no file from home.  Two machines that append overwrite each other."""
        appending = {one.number for one in self.files if one.number and one.appends}
        return msgspec.structs.replace(self, named=tuple(one for one in self.named if one.number not in appending))
