"""The nodes of a cluster of the last release are updated one after the other, while work of every kind runs there."""

import os
import shlex
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from omcore.forwarding import fuse
from omcore.protocol import frames
from tests.released.two_nodes import ANSWERS, NODES, PROGRAM, TODAY, Site
from tests.released.unpack import LATEST, unpack
from tests.support.lab.all_users import SHARED, shared_lab
from tests.support.userkit import OPEN_FUSE
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make hosts with real users"),
]

WITH_CHILD = shlex.join(("sh", "-c", f"{PROGRAM}; true"))
WITH_WORKER = shlex.join(
    ("/usr/bin/python3", "-c", f"import multiprocessing; multiprocessing.Pool(1).apply(exec, [{ANSWERS!r}, {{}}])")
)
TASK = "echo {0} >>ran; echo {0} begins; until test -e go{0}; do sleep 0.2; done; echo {0} ends"


@pytest.fixture(params=["ana", pytest.param("", marks=pytest.mark.long)], ids=["own engines", "engines for all"])
def site(request):
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/opt")))  # all hosts and users see it
        place.chmod(0o755)
        released = unpack(LATEST, place) or pytest.skip("it takes the history of git")
        with shared_lab(f"update{os.getpid()}", python=released[0], owner=request.param) as lab:
            yield Site(lab, place, released, request.param, stack)


def part_options(site):
    """Accept a copy of /tmp where a part cannot see that of its job."""
    return "" if site.owner and fuse.may_mount() else "--yes"


def begin_work(site):
    """Return the names of the jobs that have a part on node2, and that of the adopted program."""
    families = {"script": WITH_CHILD}
    if fuse.may_mount():
        families["pool"] = WITH_WORKER
        for node in NODES:
            site.lab.type("root", OPEN_FUSE, node)
            site.restart(node)  # an engine looks for FUSE when it starts
        wait_for(lambda: site.needing_an_update() == [], 120)
    for name, program in families.items():
        site.run(name, program)
        site.move(name, "node2", part_options(site), part=True)
    site.run("unmoved", options="--lazy" if site.owner else "")  # the release's engine for all users refuses it
    site.run("family", WITH_CHILD)
    site.run("protected", options="--checkpoint 1h")
    site.omview("checkpoint protected")
    site.run("away")
    site.move("away", "node2")
    site.run("guest", node="node2")
    site.move("guest", "node1")
    plain = site.start(f"prlimit --nofile=1024 setsid -w {WITH_CHILD} 2>/dev/null", first=site.login())
    site.programs[adopted := plain.pid] = plain
    site.move(adopted, "node2")
    site.omview("run -d --name sleeper -- sleep 600", "node2")
    site.lab.type("ana", f"printf '%s\\n' {shlex.join(map(TASK.format, (1, 2, 3)))} >{SHARED}/list")
    site.omview("run -d --name sweep --each list -j 2 --only node2")
    wait_for(lambda: site.lab.type("ana", f"cat {SHARED}/ran 2>/dev/null | wc -l") == "2\n", 120)
    return families, adopted


@pytest.mark.long
def test_an_old_job_has_its_home_s_run_lock_with_its_owner_s_rights(site):
    for node in NODES:
        site.lab.type("root", f"mkdir -m 1777 /run/lock; install -m 600 /dev/null /run/lock/root; {OPEN_FUSE}", node)
    holder = shlex.join(("sh", "-c", f"exec 9>/run/lock/x; flock 9; exec {PROGRAM}"))
    site.run("old", holder)
    site.replace_files()
    for node in NODES:
        site.restart(node)
    wait_for(lambda: site.needing_an_update() == [], 120)
    site.move("old", "node2")
    site.lab.type("ana", "flock -n /run/lock/x true", fails=True)
    for node in NODES:
        assert "Permission denied" in site.omview(f"run --on {node} -- cat /run/lock/root", fails=True)
    for program in site.programs.values():
        assert (program.process.communicate(timeout=120)[0], program.process.returncode) == ("", 0)


def test_all_work_survives_and_moves_afterwards(site):
    families, adopted = begin_work(site)

    site.commands["node1"] = TODAY
    assert "omview serve --restart" in site.omview("run true", fails=True)
    site.restart("node1")
    wait_for(lambda: site.needing_an_update() == ["node2"], 120)
    site.all_answer(os.urandom(frames.PIPE_WINDOW).hex())  # more than any window holds
    step = "omview add node2" if site.owner else "omview service install"
    assert step in site.omview("nodes")
    assert step in site.omview("doctor || true")
    for words in ("run --on node2 true", "migrate unmoved node2", "migrate away home", f"migrate {adopted} home"):
        assert step in site.omview(words, fails=True)
    for words in ("run --on node1 true", "migrate guest home"):
        wait_for(lambda words=words: step in site.omview(words, "node2", fails=True), 120)
    site.omview("checkpoint protected")
    site.omview("kill sleeper")
    site.omview("wait sleeper", "node2", fails=True)
    site.lab.type("ana", f"touch {SHARED}/go1")
    wait_for(lambda: "needs an update" in site.omview("jobs --json"), 120)
    assert site.tasks() == ["done", "running", "waiting"]
    if site.owner:  # the engine for all users shows output only at home
        assert site.omview("logs sweep.1", "node2") == "1 begins 1 ends"

    site.replace_files()
    assert "omview serve --restart" in site.omview("run true", "node2", fails=True)
    site.all_answer()
    site.restart("node2")
    wait_for(lambda: site.needing_an_update() == [], 120)
    site.all_answer()

    site.lab.type("ana", f"touch {SHARED}/go2 {SHARED}/go3")
    site.omview("wait sweep")
    assert site.lab.type("ana", f"sort {SHARED}/ran") == "1\n2\n3\n"
    assert site.omview("logs sweep") == " ".join(f"{number} begins {number} ends" for number in (1, 2, 3))
    site.move("unmoved", "node2", "--verify")
    site.move("protected", "node2")
    site.move("guest", "node2")
    site.move("family", "node2", part_options(site), part=True)
    for name in ("away", adopted, *families):
        site.move(name, "home")
    for program in site.programs.values():
        assert program.process.communicate(timeout=120)[0] == ""
        assert program.process.returncode == 0
