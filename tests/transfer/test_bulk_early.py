"""Before the seal and before the freeze: pages that are sent while they are written, memory, the fork server."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from omcore.errors import TransportError
from omcore.transfer.preallocation import SMALL
from omcore.transfer.stream import ImageReceiver, ImageSender, new_ticket
from omcore.transfer.workers import ForkServer
from tests.support.bulkkit import FILES, ROOM, append, names, proc, receiving, sizes
from tests.support.waiting import until

pytestmark = pytest.mark.io


async def test_pages_go_while_they_are_written(source: Path, dest: Path) -> None:
    (source / "pages-1.img").unlink()
    one, two = os.urandom(700_000), os.urandom(300_001)
    ticket = new_ticket()
    receiver = ImageReceiver(dest, ticket, ROOM, room_bytes=1 << 20, ballast_bytes=16 << 20)
    sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket, ballast_bytes=16 << 20)
    try:
        async with asyncio.timeout(60):
            await sender.start()
            await receiver.connected()
            await sender.watch()
            append(source / "pages-1.img", one[:600_000])
            await until(lambda: (dest / "pages-1.img").exists())  # it has begun, and the rest is not there yet
            append(source / "pages-1.img", one[600_000:])
            (source / "pages-2.img").write_bytes(two)
            sent = await sender.go((*FILES, "pages-2.img"))
            await sender.seal(b"state")
            arrived = await receiver.sealed()
    finally:
        await sender.close()
        await receiver.close()
    assert (dest / "pages-1.img").read_bytes() == one
    assert (dest / "pages-2.img").read_bytes() == two
    assert (dest / "core-7.img").read_bytes() == b"core"
    assert arrived.size_bytes == sent.size_bytes == len(one) + len(two) + 4
    assert dict(arrived.files) == sizes(source)
    assert arrived.digest == sent.digest
    assert names(dest) == sorted((*FILES, "pages-2.img"))


async def test_file_written_to_after_it_was_sent_ends_the_transfer(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        sender = ImageSender(source, f"127.0.0.1:{port}", ticket)
        await sender.start()
        await sender.watch()
        (source / "pages-2.img").write_bytes(b"the first is whole, this says")
        await until(lambda: (dest / "pages-2.img").exists())
        append(source / "pages-1.img", b"more")
        with pytest.raises(TransportError, match="after it had been sent"):
            await sender.go((*FILES, "pages-2.img"))
        await sender.close()
        with pytest.raises(TransportError):
            await receiver.sealed()
    assert names(dest) == []


async def test_images_take_the_room_that_was_made_for_them(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    receiver = ImageReceiver(dest, ticket, ROOM, room_bytes=SMALL)
    sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket)
    await sender.start()
    assert names(dest) == []  # the room has no name
    await sender.go(FILES)
    await sender.seal()
    await receiver.sealed()
    await sender.close()
    await receiver.close()
    info = (dest / "pages-1.img").stat()
    assert info.st_size == 3_000_001
    assert info.st_blocks * 512 < 4 << 20  # what was too much went back
    assert info.st_mode & 0o777 == 0o600
    assert (dest / "pages-1.img").read_bytes() == (source / "pages-1.img").read_bytes()


async def test_one_fork_server_makes_all_workers_and_ends_when_none_is_left(source: Path, dest: Path) -> None:
    fork_server = ForkServer(keep_s=0.0)
    for _ in range(2):
        ticket = new_ticket()
        receiver = ImageReceiver(dest, ticket, ROOM, fork_server=fork_server)
        sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket, fork_server=fork_server)
        await sender.start()
        parents = {
            proc(worker.pid, "stat").rsplit(b")", 1)[1].split()[1] for worker in (receiver._worker, sender._worker)
        }
        assert len(parents) == 1
        await sender.close()
        await receiver.close()
    assert fork_server._client.process is not None
    await asyncio.to_thread(fork_server._client.process.wait, 20)
    await fork_server.close()


async def moved(fork_server: ForkServer, source: Path, dest: Path) -> tuple[int, int]:
    """Send all of `source`, compare; the PIDs of the two workers."""
    ticket = new_ticket()
    receiver = ImageReceiver(dest, ticket, ROOM, fork_server=fork_server)
    sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket, fork_server=fork_server)
    await sender.start()
    await sender.go(FILES)
    await sender.seal()
    await receiver.sealed()
    pids = sender._worker.pid, receiver._worker.pid
    await sender.close()
    await receiver.close()
    for name in FILES:
        assert (dest / name).read_bytes() == (source / name).read_bytes()
        (dest / name).unlink()
    return pids


async def test_workers_that_did_well_do_the_next_transfer_too_and_keep_nothing_open(source: Path, dest: Path) -> None:
    fork_server = ForkServer()
    first = await moved(fork_server, source, dest)
    assert {proc(pid, "comm") for pid in first} == {b"omview-idle\n"}
    before = {pid: len(os.listdir(f"/proc/{pid}/fd")) for pid in first}
    for _ in range(3):
        assert set(await moved(fork_server, source, dest)) == set(first)
    assert {pid: len(os.listdir(f"/proc/{pid}/fd")) for pid in first} == before
    await fork_server.close()
    await until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in first))


async def test_a_worker_that_failed_or_was_cut_short_does_no_other_transfer(source: Path, dest: Path) -> None:
    fork_server = ForkServer()
    ticket = new_ticket()
    receiver = ImageReceiver(dest, ticket, ROOM, fork_server=fork_server)
    sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket, fork_server=fork_server)
    await sender.start()
    cut = {sender._worker.pid, receiver._worker.pid}
    await sender.close()
    with pytest.raises(TransportError, match="cut"):
        await receiver.sealed()
    await receiver.close()
    assert not cut & set(await moved(fork_server, source, dest))
    await fork_server.close()


async def test_a_worker_that_died_while_it_waited_is_replaced(source: Path, dest: Path) -> None:
    fork_server = ForkServer()
    first = await moved(fork_server, source, dest)
    for pid in first:
        os.kill(pid, signal.SIGKILL)
    await until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in first))
    assert not set(first) & set(await moved(fork_server, source, dest))
    await fork_server.close()


async def test_worker_dies_with_its_engine_and_leaves_nothing(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    receiver = ImageReceiver(dest, ticket, ROOM)
    sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket)
    await sender.start()
    await sender.go(FILES)
    assert receiver._worker._line is not None
    receiver._worker._line.writer.transport.abort()  # as the kernel does for an engine that was killed
    await until(lambda: names(dest) == [] and not os.path.exists(f"/proc/{receiver._worker.pid}"))
    await sender.close()
    await receiver.close()
