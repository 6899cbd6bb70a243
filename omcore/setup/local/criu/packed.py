"""A private CRIU as one archive, in which `omview add` sends it and the offline wheel contains it."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path


def packed(prefix: Path) -> bytes:
    """Return the CRIU under `prefix` as a compressed archive."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz", compresslevel=6) as archive:
        archive.add(prefix / "root", "root", filter=_for_all)
    return data.getvalue()


def _for_all(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Let every user run the files, and none change them."""
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    member.mode = 0o755 if member.isdir() or member.mode & 0o100 else 0o644
    return member


def unpack(data: bytes, prefix: Path) -> None:
    """Make the directory `prefix` of an archive from `packed`."""
    prefix.mkdir()
    with tarfile.open(fileobj=io.BytesIO(data), mode="r:gz") as archive:
        archive.extractall(prefix, filter="tar")
