"""The image stream between real workers on loopback: it arrives whole, or nothing of it stays."""

import asyncio
import contextlib
import os
import resource
import select
import socket
import tempfile
from pathlib import Path

import pytest

from omcore.errors import TransportError
from omcore.files.regular_files import Unfit, open_below
from omcore.transfer.frames import READY
from omcore.transfer.stream import Arrived, ImageReceiver, ImageSender, Sent, Ticket, new_ticket, reserve_bytes
from omcore.types import Account
from tests.support.bulkkit import FILES, ROOM, Peer, names, proc, receiving
from tests.support.waiting import until

pytestmark = pytest.mark.io


def fill(directory: Path, account: Account) -> None:
    for name in FILES:
        (directory / name).write_text("image")
    for path in (directory, *directory.iterdir()):
        os.chown(path, account.uid, account.gid)


async def deliver(source: Path, dest: Path, extra: bytes) -> tuple[Sent, Arrived]:
    ticket = new_ticket()
    seen: list[tuple[int, int]] = []
    receiver = ImageReceiver(dest, ticket, ROOM, on_progress=lambda *p: seen.append(p))
    sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket)
    try:
        async with asyncio.timeout(60):
            await sender.start()
            await receiver.connected()
            sent = await sender.go(FILES)
            await sender.seal(extra)
            arrived = await receiver.sealed()
            await sender.delivered()
    finally:
        await sender.close()
        await receiver.close()
    assert all(done <= total for done, total in seen)
    return sent, arrived


async def test_files_and_relay_state_arrive_whole(source: Path, dest: Path) -> None:
    extra = os.urandom(1 << 20)
    sent, arrived = await deliver(source, dest, extra)
    assert arrived.extra == extra
    assert sent.digest == arrived.digest
    assert arrived.size_bytes == sent.size_bytes == 3_000_005
    assert names(dest) == sorted(FILES)
    for name in FILES:
        assert (dest / name).read_bytes() == (source / name).read_bytes()
        assert (dest / name).stat().st_mode & 0o777 == 0o600


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become somebody else")
async def test_worker_works_as_the_owner() -> None:
    account = Account(12345, 12346, (12347,))
    with tempfile.TemporaryDirectory() as room:  # pytest's own directories let nobody but root through
        os.chmod(room, 0o711)
        source, dest = Path(room, "source"), Path(room, "dest")
        for path in (source, dest):
            os.mkdir(path, 0o700)
        fill(source, account)
        os.chown(dest, account.uid, account.gid)
        ticket = new_ticket()
        receiver = ImageReceiver(dest, ticket, ROOM, account=account)
        sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket, account=account)
        await sender.start()
        os.chown(source / "core-7.img", 0, 0)  # root's own file: the owner's worker cannot read it
        os.chmod(source / "core-7.img", 0o600)
        await sender.go(["pages-1.img"])
        await sender.seal()
        await receiver.sealed()
        await sender.close()
        await receiver.close()
        info = os.stat(dest / "pages-1.img")
        assert (info.st_uid, info.st_gid) == (account.uid, account.gid)
        receiver = ImageReceiver(dest, ticket, ROOM, account=account)
        sender = ImageSender(source, f"127.0.0.1:{await receiver.start()}", ticket, account=account)
        await sender.start()
        with pytest.raises(TransportError, match="Permission denied"):
            await sender.go(["core-7.img"])
        await sender.close()
        await receiver.close()


async def test_image_may_appear_after_the_connection_is_made(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        sender = ImageSender(source, f"127.0.0.1:{port}", ticket)
        await sender.start()
        await receiver.connected()
        (source / "late.img").write_bytes(b"made while frozen")
        await sender.go(("late.img",), b"given at go")
        await sender.seal()
        assert (await receiver.sealed()).extra == b"given at go"
        assert (dest / "late.img").read_bytes() == b"made while frozen"
        await sender.close()


async def test_without_the_seal_nothing_stays(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        sender = ImageSender(source, f"127.0.0.1:{port}", ticket)
        await sender.start()
        await receiver.connected()
        await sender.go(FILES)
        await sender.close()
        with pytest.raises(TransportError, match="cut before its end"):
            await receiver.sealed()
    assert names(dest) == []


async def test_cancelled_destination_deletes_and_the_source_is_told(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        sender = ImageSender(source, f"127.0.0.1:{port}", ticket)
        await sender.start()
        await receiver.connected()
        await sender.go(("core-7.img",))
        await receiver.close()
        with contextlib.suppress(TransportError):  # it may be noticed here or only at the answer
            await sender.seal()
        with pytest.raises(TransportError):
            await sender.delivered()
        await sender.close()
    assert names(dest) == []


async def test_source_with_another_key_or_transfer_is_not_heard(source: Path, dest: Path) -> None:
    """Attack case 25: a foreign id, a wrong key."""
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        for wrong in (Ticket(ticket.transfer, bytes(32)), Ticket(bytes(16), ticket.key)):
            sender = ImageSender(source, f"127.0.0.1:{port}", wrong)
            with pytest.raises(TransportError):
                await sender.start()
            await sender.close()
        right = ImageSender(source, f"127.0.0.1:{port}", ticket)
        await right.start()
        await receiver.connected()
        await right.close()


async def test_strangers_at_the_port_do_not_keep_the_source_out(source: Path, dest: Path) -> None:
    """Attack case 26."""
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        with contextlib.ExitStack() as stack:
            for _ in range(12):
                stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            sender = ImageSender(source, f"127.0.0.1:{port}", ticket)
            await sender.start()
            await receiver.connected()
            await sender.close()


async def test_a_worker_whose_engine_was_killed_before_it_heard_all_ends(dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        worker = receiver._worker
        assert worker._line is not None
        engine = worker._line.writer.transport
        assert isinstance(engine, asyncio.Transport)
        engine.pause_reading()
        peer = Peer(port, ticket)
        await until(lambda: bool(select.select([engine.get_extra_info("socket")], [], [], 0)[0]))  # it says: connected
        engine.abort()  # with words unheard the end is a reset, and no end of file
        await until(lambda: not Path(f"/proc/{worker.pid}").exists())
        peer.socket.close()
    assert names(dest) == []


async def test_nobody_calls(dest: Path) -> None:
    receiver = ImageReceiver(dest, new_ticket(), ROOM, wait_s=0.2)
    await receiver.start()
    with pytest.raises(TransportError, match="no connection arrived"):
        await receiver.connected()
    await receiver.close()


async def test_source_is_told_when_nothing_answers(source: Path) -> None:
    sender = ImageSender(source, "127.0.0.1:1", new_ticket())
    with pytest.raises(TransportError, match="does not answer"):
        await sender.start()
    await sender.close()


async def test_planted_symlink_is_not_followed(source: Path, dest: Path, tmp_path: Path) -> None:
    """Attack case 27."""
    victim = tmp_path / "victim"
    victim.write_bytes(b"precious")
    (dest / "pages-1.img").symlink_to(victim)
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, port):
        sender = ImageSender(source, f"127.0.0.1:{port}", ticket)
        await sender.start()
        await receiver.connected()
        going = asyncio.ensure_future(sender.go(FILES))
        with pytest.raises(TransportError, match="already"):
            await receiver.sealed()
        await asyncio.gather(going, return_exceptions=True)
        await sender.close()
    assert victim.read_bytes() == b"precious"
    assert names(dest) == ["pages-1.img"]


async def test_directory_of_others_is_refused(source: Path, dest: Path) -> None:
    os.chmod(dest, 0o755)
    receiver = ImageReceiver(dest, new_ticket(), ROOM)
    with pytest.raises(TransportError, match="used by others"):
        await receiver.start()
    await receiver.close()


async def test_worker_shows_no_secret(source: Path, dest: Path) -> None:
    ticket = new_ticket()
    async with receiving(dest, ticket) as (receiver, _):
        pid = receiver._worker.pid
        shown = proc(pid, "cmdline") + proc(pid, "environ")
        assert ticket.key.hex().encode() not in shown
        assert b"Max core file size        0 " in proc(pid, "limits")


def test_reserved_size() -> None:
    assert reserve_bytes(16 << 20) == (20 << 20) + (64 << 20)


async def test_the_destination_proves_itself_before_anything_is_sent(source: Path) -> None:
    said: list[bytes] = []

    async def impostor(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        said.append(await reader.readexactly(17 + 21))
        writer.write(b"\0\0\0\0" + bytes([READY]) + bytes(16))
        said.append(await reader.read())
        writer.close()

    server = await asyncio.start_server(impostor, "127.0.0.1", 0)
    sender = ImageSender(source, f"127.0.0.1:{server.sockets[0].getsockname()[1]}", new_ticket())
    with pytest.raises(TransportError, match="altered"):
        await sender.start()
    await sender.close()
    server.close()
    await server.wait_closed()
    assert b"".join(said[1:]) == b""


@pytest.mark.parametrize("path", ["a/missing", "a/missing/file", "a/b"])
def test_a_file_that_cannot_be_opened_leaks_no_descriptor(tmp_path: Path, path: str) -> None:
    (tmp_path / "a/b").mkdir(parents=True)
    directory = os.open(tmp_path, os.O_PATH)
    with pytest.raises((OSError, Unfit)):
        open_below(directory, path)
    os.close(directory)
    assert str(tmp_path / "a") not in map(os.path.realpath, Path("/proc/self/fd").iterdir())


async def test_more_images_than_the_soft_limit_on_open_files_are_sent(source: Path, dest: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    files, ticket = [f"core-{thread}.img" for thread in range(1100)], new_ticket()
    if hard < 2048:
        pytest.skip("the hard limit on open files is too low")
    for name in files:
        (source / name).touch()
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, hard))
    try:
        async with receiving(dest, ticket) as (receiver, port):
            await ImageSender(source, f"127.0.0.1:{port}", ticket).send_all(files)
            assert len((await receiver.sealed()).files) == len(files)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
