"""Jobs that 0.2.0 has moved with `--files home` use sshfs.  They outlive the update of both nodes, in either order."""

import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.released.two_nodes import NODES, Site
from tests.released.unpack import LATEST, unpack
from tests.support.lab.all_users import shared_lab
from tests.support.userkit import OPEN_FUSE
from tools.bench.lab import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make hosts with real users"),
    pytest.mark.skipif(not shutil.which("sshfs"), reason="0.2.0 needs sshfs"),
]

# Each host has a /var/tmp of its own.
COUNTS = "n=0; while read word; do n=$((n+1)); echo $n >&3; echo $n $(uname -n) $$ $word; done"
LOGS = f"sh -c 'exec 3>>/var/tmp/$0; {{}} {COUNTS}' {{}}"
AS_ON_PYTHON_3_11 = "import asyncio.base_subprocess as it; it.BaseSubprocessTransport.__del__ = lambda _: None"
"""Newer Pythons kill the file server of 0.2.0 when its engine ends, so the changelog says to bring such jobs home."""
JOBS = {"ends": "", "returns": "", "locks": "flock 3;"}


@pytest.fixture
def site():
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/opt")))
        place.chmod(0o755)
        released = unpack(LATEST, place) or pytest.skip("it takes the history of git")
        with open(next(place.glob("lib/*/site-packages/omcore/files/home_mount.py")), "a") as file:
            file.write(AS_ON_PYTHON_3_11)
        with shared_lab(f"sshfs{os.getpid()}", python=released[0], owner="ana") as lab:
            for node in NODES:
                lab.type("root", OPEN_FUSE, node)
            yield Site(lab, place, released, "ana", stack)


def crash(site, node):
    engine = site.lab.engine(int(node[-1]))
    criu = engine.environ().get("OMVIEW_CRIU", "")
    engine.kill()
    wait_for(lambda: not engine.is_running())
    site.lab.type("ana", f"OMVIEW_CRIU={criu} {site.commands[node]} serve --daemon --listen 10.77.0.{node[-1]}", node)


@pytest.mark.parametrize(
    ("order", "update"),
    [(NODES, Site.restart), (NODES[::-1], Site.restart), (NODES, crash)],
    ids=["home first", "runner first", "after crashes"],
)
def test_they_keep_their_files_and_can_end_or_come_home(site, order, update):
    for name, first in JOBS.items():
        site.run(name, LOGS.format(first, name))
        site.move(name, "node2", "--files home")
    site.replace_files()
    for node in order:
        site.all_answer()
        update(site, node)
    wait_for(lambda: site.needing_an_update() == [], 120)
    site.all_answer()
    site.move("returns", "home")
    assert "it holds a lock" in site.omview("migrate locks home", fails=True)
    site.all_answer()
    assert not site.lab.type("ana", "find ~ -name file-server")
    for name, program in site.programs.items():
        assert (program.process.communicate(timeout=120)[0], program.process.returncode) == ("", 0)
        assert site.lab.type("ana", f"cat /var/tmp/{name}").split() == [str(n + 1) for n in range(program.count)]
