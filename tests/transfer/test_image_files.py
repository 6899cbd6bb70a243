"""A transfer is cancelled by a signal, whose handler raises wherever the worker is."""

import itertools
import os
import sys

import pytest

from omcore.transfer import image_files, preallocation
from omcore.transfer.frames import TransferError

pytestmark = pytest.mark.io


def cancelling_after(count):
    lines = itertools.count()

    def trace(frame, event, _):
        if event == "line" and next(lines) == count:
            raise TransferError("the transfer was cancelled")
        return trace if frame.f_code.co_filename in (image_files.__file__, preallocation.__file__) else None

    return trace


@pytest.mark.parametrize("room_bytes", [0, preallocation.SMALL])
def test_no_image_stays_at_whichever_line_the_transfer_is_cancelled(tmp_path, room_bytes):
    directory, tracer = os.open(tmp_path, os.O_RDONLY), sys.gettrace()
    for count in itertools.count():
        room = preallocation.Room(directory, room_bytes)
        room.wait(60)
        writer = image_files.Writer(directory, 100, room)
        sys.settrace(cancelling_after(count))
        try:
            writer.grow("pages-1.img")
            writer.write(memoryview(b"pages"))
            writer.grown(5)
            writer.expect([("core-7.img", 4)])
            writer.write(memoryview(b"core"))
            writer.close()
            break
        except TransferError:
            writer.remove()
        finally:
            sys.settrace(tracer)
        assert os.listdir(tmp_path) == []
    os.close(directory)
    assert count > 50
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {
        "pages-1.img": "pages",
        "core-7.img": "core",
    }
