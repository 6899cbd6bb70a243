"""Complete writes to files, and writes to kernel settings."""

import os


def write_all(fd: int, data: bytes | memoryview, offset: int | None = None) -> None:
    """Write all of `data` to a regular file, at `offset` or else at the file's position; raises OSError.

    On a disk that fills up, write(2) stores what fits and succeeds.  Only the next call reports the error.
    """
    view, done = memoryview(data), 0
    while rest := view[done:]:
        done += os.write(fd, rest) if offset is None else os.pwrite(fd, rest, offset + done)


def write_setting(directory: str, name: str, text: str) -> None:
    """Write to an existing file of /proc or of a control group, in a single write()."""
    fd = os.open(os.path.join(directory, name), os.O_WRONLY)
    try:
        os.write(fd, text.encode())
    finally:
        os.close(fd)
