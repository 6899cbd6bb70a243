"""Shipped system libraries on a machine with a newer C library.

Mounted over the node's own, they would break each program that the job starts there.  So they are copied into the pod's
own /run instead, and the image is told to map them from there.  /run goes along with every later move.
"""

from __future__ import annotations

import os

from omcore.capture import image_entries
from omcore.capture.criu_fields import FileEntry, RegularFile

_PLACE = "/run/shipped-libraries"
_LIBC = "libc.so.6"
_HEAD_BYTES = 4096  # linkers put the build-id at the beginning


class OldLibraries:
    """The shipped libraries that are copied to /run instead of being mounted; none for most jobs."""

    def __init__(self, shipped: list[tuple[int, str]]) -> None:
        """`shipped`: a descriptor and the path of each file.  Raises OSError."""
        beside = {path: fd for fd, path in shipped if ".so" in os.path.basename(path) and os.path.isfile(path)}
        newer = {
            os.path.dirname(path)
            for path, fd in beside.items()
            if os.path.basename(path) == _LIBC and _release(path) > _release(f"/proc/self/fd/{fd}")
        }
        self.files = {path: fd for path, fd in beside.items() if os.path.dirname(path) in newer}

    def lay_out(self, images: int) -> None:
        """Copy the libraries that the image uses, and point the image at the copies; raises OSError, ValueError."""
        if self.files:
            with image_entries.editing(images, FileEntry) as files:
                for file in image_entries.regular_files(files):
                    self._point_at_copy(file)

    def _point_at_copy(self, library: RegularFile) -> None:
        if (fd := self.files.get(os.path.realpath(library.path))) is None:
            return
        with open(f"/proc/self/fd/{fd}", "rb") as file:
            data = file.read()
        build = (library.build_id[0] if library.build_id else 0).to_bytes(4, "little")
        if library.size != len(data) or build not in data[:_HEAD_BYTES]:
            return  # an image made on this machine: it means the machine's own
        copy = f"{_PLACE}/{build.hex()}-{len(data)}-{os.path.basename(library.path)}"
        if not os.path.exists(copy):
            os.makedirs(_PLACE, exist_ok=True)
            with open(copy, "xb") as new:
                new.write(data)
            os.chmod(copy, os.fstat(fd).st_mode & 0o777)
        library.name = os.fsencode(copy)


def _release(libc: str) -> int:
    """Return the highest N of the symbol versions GLIBC_2.N in a C library."""
    with open(libc, "rb") as file:
        versions = [rest[:4].partition(b"\0")[0] for rest in file.read().split(b"\0GLIBC_2.")[1:]]
    return max((int(version) for version in versions if version.isdigit()), default=0)
