"""Traits of other systems, each imitated on one host of a lab: omview names them at once, and recovers."""

import contextlib
import json
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

from omcore.setup.lab.cluster_plan import HOST_ROOT
from tests.support.lab.cluster import counted, finish
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.lab, pytest.mark.criu, pytest.mark.slow]

IMITATE = ("env", f"PYTHONPATH={Path(__file__).parents[2]}", sys.executable, "-m", "tests.support.scenes.other_systems")


@pytest.fixture(scope="module")
def site(shared):
    yield from lab_of_three(shared)


@contextmanager
def engine_on_node2(site, trait):
    assert site.omview("node2", "serve", "--stop").returncode == 0
    done = site.on("node2", *IMITATE, trait, "omview", "serve", "--daemon")
    assert done.returncode == 0, done.stderr
    try:
        yield
    finally:
        site.omview("node2", "serve", "--stop")
        site.restart("node2")


def submit(site, node, name, lines, *options):
    (tasks := site.shared / f"{name}.txt").write_text("".join(f"{line}\n" for line in lines))
    return site.on(
        node, "env", "-C", str(site.shared), "omview", "run", "-d", "--name", name, *options, "--each", str(tasks)
    )


def row_of_node2(site, node):
    return next(line for line in site.omview(node, "nodes").stdout.splitlines() if line.startswith("node2"))


def test_a_node_without_user_namespaces_is_marked_and_gets_no_list_until_root_allows_them(site):
    with engine_on_node2(site, "without_user_namespaces"):
        for node in ("node1", "node2"):
            wait_for(lambda node=node: "runs no jobs: it forbids user namespaces" in row_of_node2(site, node))
        for node, step in (("node1", "Run on node2: omview doctor"), ("node2", "user.max_user_namespaces=28633")):
            refused = submit(site, node, "nowhere", ["true"], "--only", "node2")
            assert refused.returncode
            assert "node2 forbids user namespaces" in refused.stderr
            assert step in refused.stderr
        assert "nowhere" not in site.jobs()
        tasks = site.shared / "nowhere.txt"
        for words in (("--each", str(tasks)), ("--on", "best", "--", "true"), ("-q", "--", "true")):
            refused = site.on("node2", *IMITATE, "without_user_namespaces", "omview", "run", "--only", "node2", *words)
            assert (refused.returncode, refused.stderr.count("user.max_user_namespaces=28633")) == (1, 1)
        assert not list(site.shared.glob("nowhere*.failed"))
        assert submit(site, "node1", "elsewhere", ["true"] * 6).returncode == 0
        site.until("elsewhere", state="ended", status=0)

        engine = site.engine("node2")[0]
        code = "import ctypes, os, sys\nassert not ctypes.CDLL(None).setns(os.open(sys.argv[1], 0), 0x10000000)\n"
        code += "open('/proc/sys/user/max_user_namespaces', 'w').write('99')"
        assert site.on("node2", sys.executable, "-c", code, f"/proc/{engine}/ns/user").returncode == 0
        wait_for(lambda: "forbids" not in row_of_node2(site, "node1"))
        assert submit(site, "node2", "allowed", ["true"], "--only", "node2").returncode == 0
        site.until("allowed", "node2", state="ended", status=0)


def test_an_inherited_filter_is_named_and_no_move_is_tried(site):
    lines = json.loads(site.on("node2", *IMITATE, "filtered", "omview", "doctor", "--json").stdout)
    (bad,) = [line for line in lines if line["level"] == "bad"]
    assert "omview runs below a seccomp filter" in bad["text"]
    with engine_on_node2(site, "filtered"):
        assert "seccomp filter" in site.omview("node2", "nodes").stderr
        assert "only the engine has it" in " ".join(site.omview("node2", "doctor").stdout.split())
        wait_for(lambda: " up " in row_of_node2(site, "node1"))
        jobs = {"arrives": site.ticker("arrives"), "leaves": site.ticker("leaves", 0, "--on", "node2")}
        for name, node in (("arrives", "node2"), ("leaves", "node1")):
            for command in ("can-move", "migrate"):
                refused = site.omview("node1", command, name, *["--to"] * (command == "can-move"), node)
                assert refused.returncode
                assert "runs below a seccomp filter" in " ".join((refused.stdout + refused.stderr).split())
            site.stop(name)
            status, out, _ = finish(jobs[name])
            assert status == 0
            counted(out, 1)


def test_a_disk_that_keeps_its_locks_on_each_host_goes_through_home(site):
    if site.mounted is None:
        pytest.skip("no FUSE")
    (disk := site.shared / f"nolock-{site.name}").mkdir()
    with contextlib.ExitStack() as mounted:
        for node in ("node1", "node2"):
            server = subprocess.Popen(site.words(node, *IMITATE, "without_shared_locks", str(disk)), stdout=-1)
            mounted.enter_context(server)
            mounted.callback(server.terminate)
            assert server.stdout.readline() == b"mounted\n"
        job = "omview run -q --on node2 -- sh -c 'uname -n; flock -n lock true; echo $?'"
        done = site.on("node1", "sh", "-c", f"cd {disk}; flock lock {job}; {job}")
        assert done.stdout.split() == ["node2", "1", "node2", "0"], done.stderr
        assert [path.name for path in disk.iterdir()] == ["lock"]


def test_an_expired_ticket_is_named_and_the_list_continues_after_kinit(site):
    if site.mounted is None:
        pytest.skip("no FUSE")
    (home := site.shared / f"kerberos-{site.name}").mkdir()
    expired, go, ran = (site.shared / f"{name}-{site.name}" for name in ("expired", "go", "ran"))
    server = subprocess.Popen(site.words("node3", *IMITATE, "kerberos_home", str(home), str(expired)), stdout=-1)
    try:
        assert server.stdout.readline() == b"mounted\n"
        old, new = f"{HOST_ROOT}/state", f"{home}/state"
        line = f"omview serve --stop && mv {old} {new} && ln -s {new} {old} && omview serve --daemon"
        assert site.on("node3", "sh", "-c", line).returncode == 0
        tasks = [f"echo {number} >>{ran}; until test -e {go}; do sleep 0.05; done" for number in range(3)]
        assert submit(site, "node3", "night", tasks, "-j", "1", "--only", "node3").returncode == 0
        wait_for(ran.exists)
        expired.touch()
        go.touch()
        for words in (["nodes"], ["jobs"], ["why", "night"], ["run", "--", "true"]):

            def said(words=words):
                done = site.omview("node3", *words)
                return " ".join((done.stdout + done.stderr).split())

            wait_for(lambda: "Kerberos ticket for the file server has expired" in said())
            assert "disk full" not in said()
        assert " stalled " in site.omview("node3", "jobs").stdout
        expired.unlink()
        site.until("night", "node3", state="ended", status=0)
        assert sorted(ran.read_text().split()) == ["0", "1", "2"]
        wait_for(lambda: not site.omview("node3", "nodes").stderr)
    finally:
        expired.unlink(missing_ok=True)
        site.omview("node3", "serve", "--stop")
        site.on("node3", "umount", "-l", str(home))
        server.terminate()
        server.communicate()
