"""The search for named pipes that wait for their first writer."""

import os
import subprocess

import pytest

from omcore.capture import image_entries
from omcore.capture.criu_fields import FIFO, FileEntry
from omcore.capture.kinds.descriptors import named_pipes

pytestmark = pytest.mark.io


def test_an_open_proc_directory_of_an_ended_process_does_not_fail_the_dump(tmp_path, monkeypatch):
    monkeypatch.setattr(image_entries, "read", lambda *_: [FileEntry(kind=FIFO)])  # the images have a named pipe
    os.mkfifo(tmp_path / "pipe")
    reader = os.open(tmp_path / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as ended:
        directory = os.open(f"/proc/{ended.pid}/fd", os.O_RDONLY)
    try:
        assert (os.getpid(), reader) in [(row.pid, row.fd) for row in named_pipes.look(-1, [os.getpid()])]
    finally:
        os.close(directory)
        os.close(reader)
