"""The unread input and the settings of a terminal, and the other end of a named pipe."""

import os
import select
import termios
import tty

import pytest

from omcore.capture import pipe_ends, pod_terminal
from omcore.capture.tracing import in_child


@pytest.mark.parametrize(("raw", "typed"), [(False, b"line\n\x04unfinished"), (True, b"a\0b")])
def test_unread_input_is_taken_as_it_was_typed_and_put_back_without_an_echo(keep, raw, typed):
    master, slave = keep(os.openpty())
    for end in (master, slave):
        os.set_blocking(end, False)
    if raw:
        tty.setraw(slave)
    pod_terminal.retype(master, slave, typed)
    assert pod_terminal.take_input(slave) == typed
    assert select.select([master], [], [], 0)[0] == []


def test_a_pods_terminal_takes_packed_settings_and_keeps_its_own_without_any(keep):
    _, other = keep(os.openpty())
    tty.setraw(other)

    def as_pod():
        os.setsid()
        pty = pod_terminal.Pty()
        modes = []
        for packed in (b"", pod_terminal.pack_terminal(other)):
            pty.apply(packed)
            modes.append(bool(termios.tcgetattr(pty.slave)[3] & termios.ICANON))
        return modes

    assert list(in_child.run(as_pod)) == [True, False]


def test_a_reader_sees_its_writer_come_and_go(fifo, keep):
    reader = fifo(os.O_RDONLY)
    assert pipe_ends.other_end(reader) == pipe_ends.NOT_YET
    writer = fifo(os.O_WRONLY)
    assert pipe_ends.other_end(reader) == pipe_ends.OPEN
    keep.close(writer)
    assert pipe_ends.other_end(reader) == pipe_ends.CLOSED


def test_a_writer_sees_its_reader_go(fifo, keep):
    reader, writer = fifo(os.O_RDONLY), fifo(os.O_WRONLY)
    assert pipe_ends.other_end(writer) == pipe_ends.OPEN
    keep.close(reader)
    assert pipe_ends.other_end(writer) == pipe_ends.CLOSED
