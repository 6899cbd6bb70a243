"""A job with a lease is frozen before its machine sleeps.  The bus is real, and the test plays logind."""

import asyncio
import os
import select
import shutil
import subprocess

import pytest
from jeepney import DBusAddress, HeaderFields, MessageType, message_bus, new_method_return, new_signal
from jeepney.io.blocking import open_dbus_connection

from omcore.host.linux import procfs
from omcore.leases import sleep
from tests.support.engines.kit import meet
from tests.support.queuekit import GATE, submit, wait
from tests.support.waiting import until

pytestmark = [pytest.mark.criu, pytest.mark.long, pytest.mark.skipif(not shutil.which("dbus-daemon"), reason="no bus")]


class Logind:
    def __init__(self, address):
        self.bus = open_dbus_connection(address, enable_fds=True)
        self.bus.send_and_get_reply(message_bus.RequestName(sleep.LOGIND))

    def inhibited(self):
        """Answer the next request for a delay; return a pipe that closes when the delay ends."""
        while (call := self.bus.receive(timeout=60)).header.message_type is not MessageType.method_call:
            pass
        assert (call.header.fields[HeaderFields.member], call.body[0], call.body[3]) == ("Inhibit", "sleep", "delay")
        ours, theirs = os.pipe()
        self.bus.send(new_method_return(call, "h", (theirs,)))
        os.close(theirs)
        return ours

    def announce(self, sleeps):
        self.bus.send(new_signal(DBusAddress(sleep.PATH, interface=sleep.MANAGER), "PrepareForSleep", "b", (sleeps,)))


@pytest.fixture
def logind(tmp_path_factory, monkeypatch):
    address = f"unix:path={tmp_path_factory.mktemp('bus')}/socket"
    command = ["dbus-daemon", "--session", "--nofork", "--print-address", f"--address={address}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as daemon:
        try:
            daemon.stdout.readline()
            monkeypatch.setenv(sleep.BUS_VARIABLE, address)
            with (played := Logind(address)).bus:
                yield played
        finally:
            daemon.terminate()


async def test_sleep_waits_until_the_job_is_frozen(logind, ash, birch, cedar, work):
    await meet(ash, birch, cedar)
    job = await submit(ash, work, [GATE], on="birch")
    delay = await asyncio.to_thread(logind.inhibited)
    await until(lambda: any(copy.root_pid() for copy in birch.node.jobs.copies.values()))
    pid = next(copy.root_pid() for copy in birch.node.jobs.copies.values())
    logind.announce(True)
    await until(lambda: select.select([delay], [], [], 0)[0])
    assert procfs.state(pid) == "t"
    logind.announce(False)
    again = await asyncio.to_thread(logind.inhibited)
    (work / "go").touch()
    assert (await wait(ash, job)).status == 0
    for fd in (delay, again):
        os.close(fd)
