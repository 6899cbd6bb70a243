"""Has logind delay this machine's sleep until the jobs with a lease are frozen."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import threading
import time
from collections.abc import Callable, Coroutine
from typing import Any

from omcore.shim.lease import now_ns

log = logging.getLogger(__name__)

BUS, BUS_VARIABLE = "/run/dbus/system_bus_socket", "DBUS_SYSTEM_BUS_ADDRESS"
LOGIND, PATH, MANAGER = "org.freedesktop.login1", "/org/freedesktop/login1", "org.freedesktop.login1.Manager"
ASK_S, AGAIN_S = 20.0, 600.0
FALLS_ASLEEP_S = 120.0
"""A machine that is still awake this long after the announcement counts as having woken."""


class SleepWatch:
    """Runs `before` each time that the machine is about to sleep.  Without logind it does nothing."""

    def __init__(self, before: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._before = before
        self._announced_at: float | None = None  # by the monotonic clock, which stands still in sleep
        self._woke_ns = 0
        self._thread: threading.Thread | None = None
        self._tried_at = -AGAIN_S
        self._socket: socket.socket | None = None

    def lets_run(self, asked_ns: int) -> bool:
        """Return whether the answer to a question of that time may resume a job."""
        if self._announced_at is not None and time.monotonic() - self._announced_at < FALLS_ASLEEP_S:
            return False
        return asked_ns >= self._woke_ns

    def begin(self) -> None:
        """Watch from now on, unless that is being done or has just failed."""
        if (self._thread and self._thread.is_alive()) or time.monotonic() - self._tried_at < AGAIN_S:
            return
        self._tried_at = time.monotonic()
        if BUS_VARIABLE in os.environ or os.path.exists(BUS):
            loop = asyncio.get_running_loop()
            self._thread = threading.Thread(target=self._watch, args=(loop,), name="sleep", daemon=True)
            self._thread.start()

    def close(self) -> None:
        """Stop delaying the machine's sleep."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)

    def _watch(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            self._follow(loop)
        except Exception as error:  # D-Bus has many ways to say that there is no logind
            log.info("sleep is not watched error=%r", error)

    def _follow(self, loop: asyncio.AbstractEventLoop) -> None:
        # Only a node that runs such jobs needs these.
        from jeepney import DBusAddress, HeaderFields, MatchRule, message_bus, new_method_call
        from jeepney.io.blocking import open_dbus_connection
        from jeepney.wrappers import unwrap_msg

        what = ("sleep", "omview", "Freezes the jobs that other nodes may restart", "delay")
        inhibit = new_method_call(DBusAddress(PATH, LOGIND, MANAGER), "Inhibit", "ssss", what)
        announcement = MatchRule(type="signal", sender=LOGIND, interface=MANAGER, member="PrepareForSleep")
        with open_dbus_connection("SYSTEM", enable_fds=True) as bus:

            def wait_for(sleeps: bool) -> None:
                while True:
                    message = bus.receive()
                    # Anybody may send a message to us by name, but only logind's broadcasts pass the rule.
                    if HeaderFields.destination not in message.header.fields and message.body == (sleeps,):
                        return

            self._socket = bus.sock
            unwrap_msg(bus.send_and_get_reply(message_bus.AddMatch(announcement), timeout=ASK_S))
            while True:
                with unwrap_msg(bus.send_and_get_reply(inhibit, timeout=ASK_S))[0] as delay:
                    os.set_inheritable(delay.fileno(), False)
                    wait_for(sleeps=True)
                    self._announced_at = time.monotonic()
                    asyncio.run_coroutine_threadsafe(self._before(), loop).result(ASK_S)
                wait_for(sleeps=False)
                self._woke_ns, self._announced_at = now_ns(), None
