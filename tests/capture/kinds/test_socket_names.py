"""A job's named unix socket, where the destination has another socket of that name."""

import contextlib
import select
import socket

import pytest

from omcore.errors import OmError
from omcore.protocol import frames
from tests.support.pods.kit import CRIU, PYTHON, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

LISTENS = """
import socket, sys
server = socket.socket(socket.AF_UNIX)
server.bind(sys.argv[1])
server.listen()
print("up", flush=True)
print(server.accept()[0].recv(9).decode())
"""


@contextlib.asynccontextmanager
async def namesake(kind):
    """A dumped job and its images, with the path of its socket and another socket that is bound there now."""
    async with home() as here:
        path, images = here.path / "s", here.images()
        job = await here.start([PYTHON, "-c", LISTENS, str(path)])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        await job.pod.dump(images, 20)
        path.unlink()
        with socket.socket(socket.AF_UNIX, kind) as other:
            other.bind(str(path))
            if kind == socket.SOCK_STREAM:
                other.listen()
            yield job, images, path, other


def call(path, kind):
    with socket.socket(socket.AF_UNIX, kind) as caller:
        caller.connect(str(path))
        caller.send(b"hello")


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
async def test_another_program_keeps_its_name(kind):
    async with namesake(kind) as (job, images, path, other):
        with pytest.raises(OmError, match=f"another program there listens at its socket {path}"):
            await (await job.home.pod(job.sink)).restore(images, 20)
        assert not select.select([other], [], [], 0)[0]
        call(path, kind)
        assert select.select([other], [], [], 0)[0]
        assert not list(path.parent.glob(".omview-*"))


@pytest.mark.parametrize("link", [False, True])
async def test_another_file_keeps_its_name(link):
    async with namesake(socket.SOCK_STREAM) as (job, images, path, _):
        path.unlink()
        path.symlink_to("nowhere") if link else path.write_text("notes")
        with pytest.raises(OmError, match=f"another file there has the name of its socket {path}"):
            await (await job.home.pod(job.sink)).restore(images, 20)
        assert path.readlink().name == "nowhere" if link else path.read_text() == "notes"
        assert not list(path.parent.glob(".omview-*"))


async def test_the_file_of_a_closed_socket_is_replaced():
    async with namesake(socket.SOCK_STREAM) as (job, images, path, other):
        other.close()
        pod = await job.home.pod(job.sink)
        await pod.restore(images, 20)
        await job.pod.retire()
        await job.go_on(pod)
        call(path, socket.SOCK_STREAM)
        assert await job.sink.status() == 0
        assert job.sink.out() == b"up\nhello\n"


async def test_the_original_keeps_its_name_where_the_nodes_number_files_differently():
    async with home() as here:
        path, images = here.path / "s", here.images()
        job = await here.start([PYTHON, "-c", LISTENS, str(path)])
        await job.sink.until(lambda: job.sink.out() == b"up\n")
        await job.pod.dump(images, 20)
        saved = frames.unpack((images / "relay.img").read_bytes())
        saved["socket_names"][str(path)] += 2  # as 9p does
        (images / "relay.img").write_bytes(frames.pack(saved))
        with pytest.raises(OmError, match="different inode numbers"):
            await (await here.pod(job.sink)).restore(images, 20)
        await job.pod.undo()
        call(path, socket.SOCK_STREAM)
        assert (await job.sink.status(), job.sink.out()) == (0, b"up\nhello\n")
