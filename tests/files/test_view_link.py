"""Which way a view tries next when its home has turned it away."""

from __future__ import annotations

import queue
import select
import socket

import pytest

from omcore.files.service import wire
from omcore.files.service.view.link import Link
from omcore.files.service.view.loop import Loop
from omcore.shim.view_calls import Admit

PATIENCE_S = 60


def next_caller(*listeners):
    """Return the listener that the view turns to next, and the connection."""
    (listener,), _, _ = select.select(listeners, [], [], PATIENCE_S)
    return listener, listener.accept()[0]


def end_attempts(loop, caller):
    """Answer the view, so that its thread ends, and close the connection that it then hands to its loop."""
    handed_over = queue.Queue()
    loop.post = handed_over.put
    with caller:
        caller.recv(48, socket.MSG_WAITALL)
        caller.sendall(bytes(16))
        (line,) = handed_over.get(timeout=PATIENCE_S).args
    line.sock.close()


@pytest.mark.parametrize("has_pods", [True, False])
def test_only_a_view_with_jobs_takes_a_refusal_for_a_closed_port(tmp_path, monkeypatch, has_pods):
    monkeypatch.chdir(tmp_path)  # the whole path may be too long for an address
    with socket.create_server(("127.0.0.1", 0)) as home, socket.socket(socket.AF_UNIX) as engine:
        engine.bind("engine")
        engine.listen()
        route = Admit("grant", *home.getsockname(), key=bytes(32), engine=str(tmp_path / "engine"))
        loop = Loop()
        link = Link(loop, door=bytes(16), has_pods=lambda: has_pods)
        link.begun = lambda: None
        link.admit(route)
        link.ask(0, wire.Barrier())

        first, refused = next_caller(home, engine)
        refused.close()
        second, caller = next_caller(home, engine)

        if second is engine:
            caller.close()
            _, caller = next_caller(home)
        end_attempts(loop, caller)
        assert (first, second) == (home, engine if has_pods else home)
