"""A socket that a job has deleted elsewhere goes at home too, unless another program has bound its name."""

import socket
import tempfile
from pathlib import Path

import pytest

from omcore.capture.temp_files.file_state import FileState
from omcore.capture.temp_files.put_back import PutBack


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM, socket.SOCK_SEQPACKET])
def test_a_socket_that_was_bound_again_is_removed_only_when_it_is_closed(kind):
    with tempfile.TemporaryDirectory(dir="/tmp") as place:
        path = Path(place, "socket")
        with socket.socket(socket.AF_UNIX, kind) as server:
            server.bind(str(path))
            history = {str(path): [FileState.of(path.stat().st_mode, 0, 1, 0, 0)]}
            PutBack(-1, [], history).run()
            assert path.exists()
        PutBack(-1, [], history).run()
        assert not path.exists()
