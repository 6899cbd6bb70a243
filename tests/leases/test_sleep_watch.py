"""The watch for a machine's sleep, on a bus that the test plays."""

import asyncio
import contextlib
import os
import queue
from types import SimpleNamespace

import pytest
from jeepney import DBusAddress, HeaderFields, new_method_return, new_signal
from jeepney.fds import FileDescriptor

from omcore.leases import sleep
from omcore.shim.lease import now_ns
from tests.support.waiting import until


class Bus:
    """Grants each delay, and delivers what the test announces."""

    sock = None

    def __init__(self):
        self.connections = self.delays = self.waits = self.freezes = 0
        self._messages = queue.SimpleQueue()

    def connect(self, *_, **__):
        self.connections += 1
        return contextlib.nullcontext(self)

    def send_and_get_reply(self, call, timeout):
        if call.header.fields[HeaderFields.member] != "Inhibit":
            return new_method_return(call)
        self.delays += 1
        return new_method_return(call, "h", (FileDescriptor(os.open(os.devnull, os.O_RDONLY)),))

    def receive(self):
        self.waits += 1
        if (message := self._messages.get()) is None:
            raise ConnectionResetError
        return message

    async def announce(self, sleeps, to=None):
        """Send a signal, and wait until the watch listens again."""
        await until(lambda: self.waits)
        waits = self.waits
        message = new_signal(DBusAddress(sleep.PATH, interface=sleep.MANAGER), "PrepareForSleep", "b", (sleeps,))
        if to:
            message.header.fields[HeaderFields.destination] = to
        self._messages.put(message)
        await until(lambda: self.waits > waits)

    async def freeze(self):
        self.freezes += 1

    def hang_up(self):
        for _ in range(self.connections + 1):
            self._messages.put(None)


@pytest.fixture
async def watched(monkeypatch):
    bus = Bus()
    monkeypatch.setenv(sleep.BUS_VARIABLE, "unix:path=/nonexistent")
    monkeypatch.setattr("jeepney.io.blocking.open_dbus_connection", bus.connect)
    watch = sleep.SleepWatch(bus.freeze)
    watch.begin()
    yield SimpleNamespace(bus=bus, watch=watch)
    bus.hang_up()
    await asyncio.to_thread(watch._thread.join)


async def test_jobs_are_frozen_before_the_sleep_and_only_a_question_after_it_resumes_them(watched):
    bus, watch = watched.bus, watched.watch
    asked_before = now_ns()
    await bus.announce(sleeps=True)
    assert (bus.freezes, watch.lets_run(now_ns())) == (1, False)
    await bus.announce(sleeps=False)
    assert (watch.lets_run(asked_before), watch.lets_run(now_ns()), bus.delays) == (False, True, 2)


async def test_an_announcement_that_is_not_a_broadcast_freezes_nothing(watched):
    await watched.bus.announce(sleeps=True, to=":1.7")
    assert (watched.bus.freezes, watched.watch.lets_run(now_ns())) == (0, True)


async def test_one_watch_is_enough(watched):
    watched.watch.begin()
    await watched.bus.announce(sleeps=False)
    assert watched.bus.connections == 1
