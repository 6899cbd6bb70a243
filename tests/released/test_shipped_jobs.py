"""A job whose files 0.2.0 has shipped outlives the update of both nodes, and comes home."""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.released.two_nodes import ANSWERS, NODES, Site
from tests.released.unpack import LATEST, unpack
from tests.support.lab.all_users import shared_lab
from tools.bench.lab import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make hosts with real users"),
]


@pytest.fixture
def site():
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/opt")))
        place.chmod(0o755)
        released = unpack(LATEST, place) or pytest.skip("it takes the history of git")
        with shared_lab(f"ship{os.getpid()}", python=released[0], owner="ana") as lab:
            yield Site(lab, place, released, "ana", stack)


def test_it_comes_home_whether_or_not_home_still_has_its_program(site):
    tools = site.place / "tools"
    tools.mkdir()
    site.lab.type("root", f"mount -t tmpfs -o mode=755 none {tools}", "node1")
    for name in ("kept", "replaced"):
        site.lab.type("root", f"cp /usr/bin/python3 {tools}/{name}", "node1")
        site.run(name, f"{tools}/{name} -c '{ANSWERS}'")
        site.move(name, "node2", "--files ship")
    site.replace_files()
    for node in NODES:
        site.restart(node)
    wait_for(lambda: site.needing_an_update() == [], 120)
    site.all_answer()
    site.lab.type("root", f"rm {tools}/replaced; cp /bin/sh {tools}/replaced", "node1")
    for name, program in site.programs.items():
        site.move(name, "home")
        assert (program.process.communicate(timeout=120)[0], program.process.returncode) == ("", 0)
