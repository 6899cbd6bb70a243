"""No byte of a job's standard streams is lost or doubled."""

import contextlib
import os

from omcore.capture import saved_streams
from omcore.protocol import frames
from omcore.shim import spool, stdio
from tests.shim.kit import readable


def test_output_is_kept_until_it_is_acknowledged(relay):
    out = relay.streams["out"]
    for word in (b"one ", b"two"):
        os.write(relay.job_fds[1], word)
        assert out.read()
    out.sent = 4
    out.acknowledge(5)
    assert out.kept == b"one two"
    out.acknowledge(4)
    assert (out.base, out.kept) == (4, b"two")


def test_a_new_relay_continues_where_the_saved_one_was(relay):
    relay.input.accept(0, b"abcdef")
    relay.input.write()
    assert os.read(relay.job_fds[0], 2) == b"ab"
    os.write(relay.job_fds[2], b"oops")
    relay.drain()
    relay.input.pull_back(None)
    saved_streams.ENTRY.write(saved := {}, relay.save())
    with contextlib.closing(stdio.Relay.load(saved_streams.ENTRY.read(frames.unpack(frames.pack(saved))))) as new:
        new.input.push_back(None)
        new.input.accept(4, b"efgh")
        new.input.write()
        assert os.read(new.job_fds[0], 100) == b"cdefgh"
        assert new.streams["err"].kept == b"oops"


def test_typed_input_is_taken_out_of_the_terminal_and_put_back(tty_relay):
    entry, pty = tty_relay.input, tty_relay.pty
    entry.accept(0, b"line\n")
    entry.write()
    readable(pty.slave)
    entry.pull_back(pty)
    assert entry.unread == b"line\n"
    entry.push_back(pty)
    assert os.read(readable(pty.slave), 100) == b"line\n"


def test_output_that_is_taken_is_not_spooled(relay, pod_host):
    relay.streams["out"].append(b"little")
    assert relay.tend_spools(pod_host, "", ended=True) is None
    assert not relay.output_waits


def test_output_that_nobody_takes_is_spooled_after_a_while_and_comes_back_in_order(relay, pod_host, tmp_path, clock):
    clock.give_to(stdio)
    out = relay.streams["out"]
    out.append(bytes(frames.PIPE_WINDOW))
    clock.sleep(relay.tend_spools(pod_host, str(tmp_path), ended=False) / 1000)
    assert out.full
    assert relay.tend_spools(pod_host, str(tmp_path), ended=False) is None
    assert not out.full
    out.append(b"later")
    out.sent = frames.PIPE_WINDOW
    out.acknowledge(frames.PIPE_WINDOW)
    assert out.kept == b"later"


def test_without_a_spool_the_job_is_known_to_wait(relay, pod_host, clock):
    clock.give_to(stdio)
    relay.streams["out"].append(bytes(frames.PIPE_WINDOW))
    relay.tend_spools(pod_host, "", ended=False)
    assert not relay.output_waits
    clock.sleep(spool.AFTER_S)
    assert relay.tend_spools(pod_host, "", ended=False) is None
    assert relay.output_waits
