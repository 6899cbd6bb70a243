"""A move that fails leaves no image and no word of the job's memory anywhere, whichever step it fails at."""

import contextlib
import secrets
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from omcore.errors import CheckpointFailed, MigrationError, PodError, TransportError
from omcore.pods.control.pod import Pod
from omcore.transfer.stream import ImageReceiver, ImageSender
from tests.support.engines.kit import Engine, attached, pair, spec
from tests.support.pods.kit import CRIU
from tests.support.trees import files_below
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

KEEPER = """
import sys, time
canary = [(sys.argv[1].swapcase() + "-in-memory").encode() for _ in range(1000)]
print("up", flush=True)
time.sleep(1000)
"""
Break = Callable[[pytest.MonkeyPatch], None]


def failing(error: Exception, first: Any = None) -> Any:
    """A step that does its work, or a part of it, and then fails."""

    async def step(self: Any, *args: Any, **more: Any) -> None:
        if first is not None:
            await first(self, *args, **more)
        raise error

    return step


def no_pod(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Pod, "create", classmethod(failing(PodError("no pod today"))))


def no_connection(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ImageSender, "start", failing(TransportError("no way there"), ImageSender.start))


def after_the_dump(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Pod, "dump", failing(CheckpointFailed("the dump failed"), _dump_and_undo))


def after_shipping(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ImageSender, "go", failing(TransportError("cut"), ImageSender.go))


def at_the_seal(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ImageReceiver, "sealed", failing(TransportError("it was altered")))


def at_the_restore(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Pod, "restore", failing(CheckpointFailed("it cannot be restored")))


_dump = Pod.dump


async def _dump_and_undo(pod: Pod, *args: Any) -> None:
    await _dump(pod, *args)
    await pod.undo()


def kept_files(*engines: Engine) -> list[Path]:
    """What lies in their directories: state, logs, audit, sockets' places, images."""
    places = {place for engine in engines for place in (engine.places.state, engine.places.runtime, engine.node.images)}
    return [path for place in places for path in files_below(place) if path.is_file()]


def traces(canary: bytes, *engines: Engine) -> list[Path]:
    """Files that hold the canary, or are images."""
    found = []
    for path in kept_files(*engines):
        with contextlib.suppress(FileNotFoundError):  # deleted meanwhile
            if path.suffix == ".img" or canary in path.read_bytes():
                found.append(path)
    return found


@pytest.mark.parametrize(
    "breaking",
    [no_pod, no_connection, after_the_dump, after_shipping, at_the_seal, at_the_restore],
    ids=lambda breaking: breaking.__name__,
)
async def test_failed_move_leaves_no_trace_of_memory(
    ash: Engine, birch: Engine, breaking: Break, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Attack case 28."""
    await pair(ash, birch)
    seed = secrets.token_hex(24).encode()
    # What is looked for stands in the job's memory only, not in its command line.
    canary = seed.swapcase() + b"-in-memory"
    job = await attached(ash.client.run(spec(sys.executable, "-c", KEEPER, seed.decode(), detach=True)))
    planted = ash.places.state / "planted"
    planted.write_bytes(b"..." + canary)
    assert traces(canary, ash, birch) == [planted]
    planted.unlink()
    with monkeypatch.context() as patch:
        breaking(patch)
        with pytest.raises(MigrationError):
            await ash.client.migrate(job, "birch")
    await until(lambda: not traces(canary, ash, birch))
    assert (await ash.client.migrate(job, "birch")).ok  # it went on where it was, whole
    await until(lambda: not traces(canary, ash, birch))
    await ash.client.signal(job, 9)
