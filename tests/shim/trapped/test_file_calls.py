"""What a trapped call is about to do to which file."""

import os
import socket
import struct

import pytest

from omcore.shim.trapped.file_calls import APPENDS, LINKS, MAKES, REMOVES, RENAMES, SWAPS, WRITES, decode
from tests.shim.kit import ON_X86
from tests.shim.trapped.kit import HERE, Trap, opened

pytestmark = ON_X86
UNIX, INET = struct.pack("H", socket.AF_UNIX), struct.pack("H", socket.AF_INET)


def meaning(caller, directory):
    call = decode(caller)
    return call and (call.action, *(path.removeprefix(f"{directory}/") for path in (call.path, call.other) if path))


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        (("open", "link", os.O_WRONLY), (WRITES, "dir/file")),
        (("open", "./dir/../dir//file", os.O_RDWR), (WRITES, "dir/file")),
        (("open", "link", os.O_WRONLY | os.O_CREAT | os.O_EXCL), (MAKES, "link")),
        (("openat", HERE, "new", os.O_WRONLY | os.O_APPEND), (APPENDS, "new")),
        (("openat2", HERE, "new", struct.pack("3Q", os.O_RDWR, 0, 0)), (WRITES, "new")),
        (("openat2", HERE, "new", struct.pack("3Q", os.O_RDONLY, 0, 0)), None),
        (("open", "dir", os.O_RDWR | os.O_TMPFILE), None),
        (("creat", "new", 0o600), (WRITES, "new")),
        (("unlink", "link"), (REMOVES, "link")),
        (("link", "a", "b"), (LINKS, "b", "a")),
        (("rename", "a", "b"), (RENAMES, "a", "b")),
        (("renameat2", HERE, "a", HERE, "b", 2), (SWAPS, "a", "b")),
        (("bind", 0, UNIX + b"sock", 7), (MAKES, "sock")),
        (("bind", 0, UNIX + b"\0abstract", 11), None),
        (("bind", 0, INET + b"\x1f\x90\x7f\0\0\1", 16), None),
    ],
)
def test_a_call_on_a_path(space, tmp_path, call, expected):
    (tmp_path / "dir").mkdir()
    (tmp_path / "link").symlink_to("dir/file")
    assert meaning(Trap(space, cwd=tmp_path).at(*call), tmp_path) == expected


@pytest.mark.parametrize(
    ("flags", "length", "expected"), [(os.O_APPEND, 2, (WRITES, "log")), (os.O_APPEND, 3, None), (0, 2, None)]
)
def test_truncating_matters_only_if_it_cuts_a_file_that_was_opened_to_append(
    space, stack, tmp_path, flags, length, expected
):
    (tmp_path / "log").write_text("old")
    fd = opened(stack, tmp_path / "log", os.O_WRONLY | flags)
    assert meaning(Trap(space, pass_fds=[fd]).at("ftruncate", fd, length), tmp_path) == expected
