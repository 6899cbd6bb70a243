"""A worker's view of the file systems."""

from types import SimpleNamespace

import pytest

from omcore.capture.nfs.network_mounts import NetworkMounts
from omcore.forwarding import holdings
from omcore.host.linux import procfs
from omcore.shim.trapped import distant


@pytest.fixture
def places(tmp_path, monkeypatch):
    """Below the returned directory, `net` is on NFS, `live` is the job's /tmp, and `local` is neither."""
    for name in ("net", "live", "local"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").write_text("old")
    mounts = NetworkMounts([procfs.Mount(f"2 1 0:50 / {tmp_path}/net rw - nfs4 server:/ rw".encode())])
    monkeypatch.setattr(distant, "CurrentMounts", lambda: SimpleNamespace(now=lambda: mounts))
    monkeypatch.setattr(holdings, "_IN_LIVE", (f"{tmp_path}/live/",))
    return tmp_path
