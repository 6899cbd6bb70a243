"""The file of a saved job.  Every later release must read it.  Blocking.

    members, end to end | label | length of the label u32 | its SHA-256 | version u32 | "OMVSAVED"

The first member is the largest image of memory.  CRIU writes it, the rest is appended, and the image becomes the file.
To resume, CRIU reads that image from a hard link to the file.  So this memory is never copied.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
import stat
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated

import msgspec

from omcore.checkpoints.recovery.files.saved_files import copy, is_sparse, open_unnoticed
from omcore.common.text import clean
from omcore.errors import ImageRefused, Refused, RemoteProtocolError
from omcore.jobs.info import About, checked_about
from omcore.keys import vault
from omcore.keys.private_files import sync_path
from omcore.protocol.codec import pack, unpack
from omcore.types import JobId, SavedView, replace
from omcore.types.redirections import FilePath

VERSION = 2
"""The file format version.  Version 1, which releases up to 0.2.0 wrote for a job without parts, is read alike."""
MAGIC = b"OMVSAVED"
_END = struct.Struct(">I32sI8s")
_MOST_LABEL_BYTES = 16 << 20
_PIECE = 256 << 10  # part of the format: see `checksum`
_OLDER_COPY = "Use another copy of the file, if you have one."

_Count = Annotated[int, msgspec.Meta(ge=0, le=1 << 60)]


class Member(msgspec.Struct, frozen=True):
    """An entry in a saved job's file: a CRIU image, or a program or library under its absolute path."""

    name: str
    start: _Count
    size: _Count
    checksum: bytes
    mode: int = 0
    part: _Count = 0  # whose image it is, counted as in `SavedPart.of`


class SavedPart(msgspec.Struct, frozen=True):
    """The metadata of one part in a saved job's file."""

    known_as: JobId
    of: _Count  # its parent: 0 is the job, 1 the first part
    deputy: _Count
    about: bytes
    needs: bytes
    apart: tuple[str, ...]
    output_starts: tuple[_Count, _Count, _Count]
    signals: tuple[Annotated[int, msgspec.Meta(ge=1, le=255)], ...]  # not yet delivered
    deputy_signals: _Count


class Label(msgspec.Struct, frozen=True):
    """The metadata and table of contents of a saved job's file."""

    key: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]  # of the checksums; it also names this save
    job: JobId
    node: str
    host: str  # see `omcore.common.paths.host_tag`
    saved_at: float  # seconds since 1970
    kept_running: bool
    about: bytes  # these five: see `omcore.protocol.messages.Manifest`
    ties: bytes
    needs: bytes
    volumes: dict[str, str]
    apart: tuple[str, ...]
    places: dict[str, str]  # see `omcore.files.scratch.places`
    input_bytes: _Count  # that the job has read, or has in its image
    input_ended: bool
    output_bytes: tuple[_Count, _Count, _Count]
    images: tuple[Member, ...] = ()
    libraries: tuple[Member, ...] = ()
    parts: tuple[SavedPart, ...] = ()
    output: FilePath = ""  # these two: see `omcore.jobs.store.Meta`; only files that the job has open
    errors: FilePath = ""


def images_of(images: Path, part: int) -> Path:
    """Return the directory for the images of a part, inside that of its job."""
    return images / f"part-{part}" if part else images


def checksum(key: bytes, fd: int, start: int, size: int) -> bytes:
    """Checksum a range of a file: SHA-256 over the GMAC of each 256 KiB, several times as fast as SHA-256 alone."""
    digest, total, piece = vault.keyed_digest(key), hashlib.sha256(), memoryview(bytearray(_PIECE))
    of_hole, end = digest(piece), start + size
    for at in range(start, end, _PIECE):
        if at + _PIECE <= end and _is_hole(fd, at):
            total.update(of_hole)
        else:
            total.update(digest(piece[: os.preadv(fd, [piece[: end - at]], at)]))
    return total.digest()


def _is_hole(fd: int, at: int) -> bool:
    """Return whether the piece at this offset has no data.  Reading it would fill the page cache with zeros."""
    info = os.fstat(fd)
    try:
        return is_sparse(info) and os.lseek(fd, at, os.SEEK_DATA) >= at + _PIECE
    except OSError as error:
        return error.errno == errno.ENXIO and info.st_size >= at + _PIECE


def write(label: Label, images: Path, libraries: Mapping[str, int]) -> tuple[Label, Path]:
    """Turn the images into one synced file in their directory.  `libraries` has a descriptor for each path."""
    sizes = sorted(vault.sizes_of(images), key=lambda one: (not one[0].startswith("pages-"), -one[1]))
    (first, first_size), *others = sizes
    with open(images / first, "r+b", buffering=0) as file:
        fd = file.fileno()

        def append(name: str, source: int) -> Member:
            start, info = file.seek(0, os.SEEK_END), os.fstat(source)
            copy(source, fd, 0, info.st_size)
            return Member(name, start, info.st_size, checksum(label.key, fd, start, info.st_size), info.st_mode & 0o777)

        os.fchmod(fd, 0o600)
        members = [Member(first, 0, first_size, checksum(label.key, fd, 0, first_size))]
        for part in range(len(label.parts) + 1):
            for name, _ in vault.sizes_of(images_of(images, part)) if part else others:
                with open(path := images_of(images, part) / name, "rb") as image:
                    members.append(replace(append(name, image.fileno()), part=part))
                path.unlink()
        label = replace(label, images=tuple(members), libraries=tuple(append(*one) for one in libraries.items()))
    packed = pack(label)
    with open(images / first, "ab") as end:
        end.write(packed + _END.pack(len(packed), hashlib.sha256(packed).digest(), VERSION, MAGIC))
    sync_path(images / first)
    return label, images / first


def is_saved_job(path: Path) -> bool:
    """Return whether a file ends with the magic number of a saved job, of any version."""
    with open_unnoticed(str(path)) as file:
        file.seek(max(0, os.fstat(file.fileno()).st_size - len(MAGIC)))
        return file.read() == MAGIC


class SavedFile:
    """The open file of a saved job.  Methods raise OSError, or `ImageRefused` if the file is damaged."""

    def __init__(self, path: Path) -> None:
        """Open a saved job and read its label; raises `Refused` if another user could have written the file."""
        self.path = path
        self._name = clean(str(path), 300)
        self.fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
        with contextlib.ExitStack() as undo:
            undo.callback(self.close)
            self._info = os.fstat(self.fd)
            self.size = self._info.st_size
            self.label = self._read_label()
            self._check_owner()
            undo.pop_all()

    def close(self) -> None:
        """Close the file."""
        os.close(self.fd)

    def _check_owner(self) -> None:
        if self._info.st_uid != os.geteuid():
            text = f"{self._name} belongs to another user, and would run with your rights."
            raise Refused(text, "Let its owner resume it.")
        if self._info.st_mode & 0o022:
            text = f"Other users may write to {self._name}, and it would run with your rights."
            raise Refused(text, f"If you trust it: chmod 600 {self._name}")

    def _read_label(self) -> Label:
        end = self.size - _END.size
        last = os.pread(self.fd, _END.size, end) if stat.S_ISREG(self._info.st_mode) and end > 0 else b""
        if not last.endswith(MAGIC):
            text = f"{self._name} is not a saved job, or it is truncated."
            raise ImageRefused(text, "Name a complete file that omview save has written.")
        length, digest, version, _ = _END.unpack(last)
        if version > VERSION:
            text = f"{self._name} has format {version}, and this omview reads up to {VERSION}."
            raise ImageRefused(text, "Update omview.")
        packed = os.pread(self.fd, length, end - length) if length <= min(end, _MOST_LABEL_BYTES) else b""
        if hashlib.sha256(packed).digest() == digest:
            with contextlib.suppress(RemoteProtocolError):
                label = unpack(packed, Label)
                whole = sum(one.size for one in (*label.images, *label.libraries)) == end - length
                if label.images and whole and all(part.of <= before for before, part in enumerate(label.parts)):
                    return label
        raise ImageRefused(f"{self._name} is damaged.", _OLDER_COPY)

    def verify(self) -> None:
        """Verify the checksums of all images and libraries in the file."""
        for member in (*self.label.images, *self.label.libraries):
            if checksum(self.label.key, self.fd, member.start, member.size) != member.checksum:
                raise ImageRefused(f"{self._name} is damaged.", _OLDER_COPY)

    def lay_out(self, images: Path) -> None:
        """Unpack the saved job's CRIU images into an empty directory."""
        for part in range(len(self.label.parts)):
            images_of(images, part + 1).mkdir(0o700)
        for member in self.label.images:
            with vault.new_image(images_of(images, member.part), member.name) as image:  # which checks the name
                if member is not self.label.images[0] or not self._link(member, images):
                    copy(self.fd, image.fileno(), member.start, member.start + member.size)

    def _link(self, member: Member, images: Path) -> bool:
        link = images / "link"
        try:
            os.link(self.path, link)
        except OSError:
            return False
        if not os.path.samestat(link.stat(), self._info):  # a new save has taken the name
            return False
        link.replace(images / member.name)
        return True

    def pieces(self, member: Member) -> Iterator[bytes]:
        """Yield the content of one image or library of the file, in chunks."""
        end = member.start + member.size
        for at in range(member.start, end, _PIECE):
            yield os.pread(self.fd, min(_PIECE, end - at), at)


def view_of(label: Label, size: int) -> SavedView:
    """Describe a saved job's file for the front ends, given its metadata and size."""
    about = checked_about(unpack(label.about, About))
    return SavedView(
        job=label.job,
        name=about.name,
        command=about.command,
        cwd=about.cwd,
        node=clean(label.node, 64),
        saved_at=label.saved_at,
        size_bytes=size,
        memory_bytes=sum(one.size for one in label.images if one.name.startswith("pages-")),
        libraries=len(label.libraries),
        skip_input_bytes=0 if label.input_ended or 0 in about.tty else label.input_bytes,
        output_bytes=label.output_bytes,
        own_tmp="/tmp" in label.apart,
        outputs=tuple(filter(None, (label.output, label.errors))),
    )
