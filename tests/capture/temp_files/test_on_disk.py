"""A guest's private /tmp is on its node's disk where the node's own is, and is deleted after its pod."""

import fcntl
import os
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from omcore.capture.temp_files import on_disk
from omcore.files import scratch
from omcore.host.linux import procfs
from tests.support.engines.faults import Reader
from tests.support.engines.kit import attached, pair, spec
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("kinds", "on_a_disk"),
    [
        ({"/": "ext4"}, ["/tmp", "/var/tmp"]),
        ({"/": "xfs", "/tmp": "tmpfs"}, ["/var/tmp"]),
        ({"/": "nfs4", "/var": "btrfs"}, ["/var/tmp"]),
        ({"/": "rootfs"}, []),
    ],
)
def test_only_a_local_disk_is_used(kinds, on_a_disk):
    mounts = [SimpleNamespace(point=point, kind=kind) for point, kind in kinds.items()]
    assert [place for place in ("/tmp", "/var/tmp", "/dev/shm") if on_disk.is_on_disk(place, mounts)] == on_a_disk


def test_what_a_living_pod_has_or_a_power_failure_has_left_is_not_abandoned(tmp_path):
    for name in ("now-dead", "now-alive", "before-dead"):
        (tmp_path / f"omview-guest-{name}").mkdir()
    (tmp_path / "omview-guest-now-link").symlink_to(tmp_path / "omview-guest-before-dead")
    alive = os.open(tmp_path / "omview-guest-now-alive", os.O_RDONLY)
    fcntl.flock(alive, fcntl.LOCK_EX)
    assert on_disk.abandoned("now", (str(tmp_path),)) == [f"{tmp_path}/omview-guest-now-dead"]
    os.close(alive)


@pytest.fixture
def result():
    """A name in /var/tmp for a directory that a job makes."""
    yield (path := Path(f"/var/tmp/restart-{os.urandom(4).hex()}"))
    subprocess.run(["sh", "-c", 'chmod -f u+w "$0"; rm -rf "$0"', path], check=False)


@pytest.mark.io
@pytest.mark.criu
@pytest.mark.skipif(not on_disk.is_on_disk("/var/tmp", procfs.mounts()), reason="/var/tmp is not on a local disk")
async def test_a_guests_files_are_on_the_disk_for_its_owner_alone_until_it_ends(ash, birch, root, result, monkeypatch):
    await pair(ash, birch)
    monkeypatch.setattr(scratch, "apart", lambda _: ("/var/tmp",))  # the engines of a test share this machine's
    name = result.name
    script = (
        f"cd /; w() {{ echo $1; until [ -e {root}/$1 ]; do sleep .02; done; }}; w moved; mkdir /var/tmp/{name}; "
        f"echo 900 >/var/tmp/{name}/step; chmod 500 /var/tmp/{name}; w end"
    )
    stream = ash.client.run(spec("sh", "-c", script))
    job, reader = await attached(stream), Reader(stream)
    await until(lambda: reader.text)
    await ash.client.migrate(job, "birch")
    (root / "moved").touch()
    await until(lambda: b"end" in reader.text)
    (file,) = result.parent.glob(f"omview-guest-*/tmp/{name}/step")
    assert (file.read_text(), file.parents[2].stat().st_mode & 0o777) == ("900\n", 0o700)
    assert not result.exists()
    (root / "end").touch()
    assert (await reader.ended()).status == 0
    assert (result / "step").read_text() == "900\n"
    await until(lambda: not file.parents[2].exists())
