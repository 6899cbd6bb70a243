"""With default settings a job sees its home's files, on hosts that have separate disks under the same paths."""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.lab.cluster import run_lock
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(240),
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="home's files need /dev/fuse"),
]

PACKAGES = "/var/lib/dpkg/status"


class Site:
    """Each host has its own `disk`, `fast` (in `own_paths`), `system` (below /usr) and /tmp."""

    def __init__(self, cluster, disk, fast, system):
        self.cluster, self.shared, self.disk, self.fast, self.system = cluster, cluster.shared, disk, fast, system

    def sh(self, script, node="node1", cwd=None):
        done = self.cluster.on(node, "sh", "-ec", f"cd {cwd or self.disk}; {script}")
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def copied(self, name, old, new):
        for node, text in (("node1", new), ("node2", old), ("node3", old)):
            self.sh(f"echo '{text}' >{name}", node)

    def waiting(self, name, before, after, options="", cwd=None):
        """Start a job that waits between two scripts."""
        script = f"{before}; echo ready; until test -e {self.shared}/go-{name}; do sleep 0.1; done; {after}"
        self.sh(f"omview run -d --name {name} {options} -- sh -c '{script}'", cwd=cwd)
        wait_for(lambda: "ready" in self.sh(f"omview logs {name}"))

    def finish(self, name):
        (self.shared / f"go-{name}").touch()
        return self.sh(f"omview wait {name} >/dev/null; omview logs {name}").split()[1:]

    def requests(self, node):
        """How many requests the node's view has sent to home."""
        script = (
            "import glob; from omcore.files.service.control import NodeView, ViewTask;"
            "(place,) = glob.glob('/run/omview-lab/run/omview/view-*');"
            "print(NodeView(ViewTask(place, '', 0, b'')).counts().requests)"
        )
        return int(self.sh(f'{sys.executable} -c "{script}"', node))


@pytest.fixture(scope="module")
def site(shared):
    disk, fast = shared / "disk-default", shared / "fast-default"
    system = Path(tempfile.mkdtemp(prefix="omview-test-", dir="/usr/share")) if os.geteuid() == 0 else None
    try:
        own, settings = (disk, fast, *filter(None, [system])), (f'own_paths = ["{fast}"]',)
        for cluster in lab_of_three(shared, own=own, settings=settings):
            with run_lock(cluster):
                yield Site(cluster, disk, fast, system)
    finally:
        if system:
            shutil.rmtree(system)


@pytest.fixture(scope="module")
def above(site):
    """Each host's own directory, in which no user can create names, with a shared disk at `nfs/job`."""
    (above := site.shared / "above").mkdir()
    (export := site.shared / "export").mkdir()
    of_home = "mkdir nfs/usb links; echo home >nfs/usb/file; ln -s ../nfs/job links/data"
    for node, more in (("node1", of_home), ("node2", "mkdir nfs/stray"), ("node3", "true")):
        script = f"mount -t tmpfs -o mode=755 own {above}; cd {above}; mkdir -p nfs/job; {more}"
        site.sh(f"{script}; mount --bind {export} nfs/job; mount -o remount,bind,ro {above}", node)
    return above


def test_a_job_on_a_shared_disk_sends_home_no_request_until_it_touches_a_place_there(site):
    (site.shared / "sweep").mkdir()
    (site.shared / "way").write_text(str(site.disk))
    site.waiting("stays", "true", "true", "--on node2", site.shared)
    site.waiting("apart", "true", "echo x >>$(cat way)/late", "--on node2", site.shared)
    before = site.requests("node2")
    site.sh("seq 4 | omview run --only node2 --each - -- sh -c 'echo {} >sweep/{}'", cwd=site.shared)
    site.cluster.migrate("apart", "node3")
    assert site.requests("node2") == before
    site.finish("stays")
    site.finish("apart")
    assert site.sh("cat late") == "x\n"


def test_the_way_to_a_shared_disk_needs_no_request_and_what_lies_beside_it_is_home_s(site, above):
    job = above / "nfs/job"
    site.waiting("keeps", "true", "true", "--on node2", job)
    (site.shared / "export/beside").write_text("ls ..; cat ../usb/file")  # a move looks at what a command names
    site.waiting("passes", "exec 3>>log", "echo moved >&3; sh beside", "--on node2", job)
    before = site.requests("node2")
    task = f"{sys.executable} -c pass; realpath . >{above}/links/data/out-{{}}"
    site.sh(f"seq 4 | omview run --only node2 --each - -- bash -c '{task}'", cwd=job)
    site.cluster.migrate("passes", "node3")
    assert site.requests("node2") == before
    assert site.finish("passes") == ["job", "usb", "home"]
    site.finish("keeps")
    assert site.sh("cat out-* log", cwd=job).split() == [str(job)] * 4 + ["moved"]


def test_a_start_elsewhere_runs_the_script_as_it_is_at_home_unless_the_user_chooses_the_node_s_disk(site):
    site.copied("say.sh", "echo old", "echo new")
    assert site.sh("omview run --on node2 -- sh say.sh") == "new\n"
    assert site.sh("omview run --on node2 --files check -- sh say.sh") == "old\n"


def test_all_results_of_a_list_are_at_home_and_come_from_the_edited_input(site):
    site.copied("rate", "1", "2")
    site.sh("seq 4 | omview run --only node2,node3 --each - -- sh -c 'cat rate >out-{}'")
    assert site.sh("cat out-*") == "2\n" * 4


def test_a_job_keeps_its_open_file_and_its_tmp_over_two_other_nodes_and_back_home(site):
    site.waiting("tour", "exec 3>>steps; echo 1 >&3; echo kept >/tmp/tour", "echo 2 >&3; cat /tmp/tour")
    for node in ("node2", "node3", "node1", "node2"):
        site.cluster.migrate("tour", node)
    site.sh("echo changed >/tmp/other")
    assert site.finish("tour") == ["kept"]
    assert site.sh("cat steps") == "1\n2\n"


def test_a_job_in_a_shared_directory_keeps_its_file_on_a_disk_of_its_home(site):
    site.waiting("half", f"seq 5 >{site.disk}/n", f"seq 5 >>{site.disk}/n; wc -l <{site.disk}/n", cwd=site.shared)
    site.cluster.migrate("half", "node2")
    assert site.finish("half") == ["10"]


def test_own_paths_stay_the_node_s(site):
    site.sh(f"omview run --on node2 -- touch {site.fast}/mine")
    assert (site.sh(f"ls {site.fast}"), site.sh(f"ls {site.fast}", "node2")) == ("", "mine\n")


def test_a_directory_that_only_home_has_in_own_paths_is_refused_with_a_step_that_works(site):
    site.sh(f"mkdir {site.fast}/sub")
    try:
        assert "give --files home" in site.sh("! omview run --on node2 -- true 2>&1", cwd=site.fast / "sub")
        site.sh("omview run --on node2 --files home -- true", cwd=site.fast / "sub")
    finally:
        site.sh(f"rmdir {site.fast}/sub")


def test_a_start_gets_the_temporary_files_that_it_names_and_a_directory_there(site):
    site.sh("mkdir /tmp/in; echo key >/tmp/in/kernel.json")
    assert site.sh("omview run --on node2 -- sh -c 'cat ${0#*=}' --file=/tmp/in/kernel.json") == "key\n"
    assert site.sh("omview run --on node2 -- cp kernel.json copy; cat copy", cwd="/tmp/in") == "key\n"


@pytest.mark.parametrize("place", ["/tmp", "/var/tmp"])
def test_a_start_reads_and_appends_to_a_temporary_file_that_only_its_script_names(site, place):
    (site.shared / "adds").write_text(f"cat {place}/rows; echo two >>{place}/rows")
    site.sh(f"echo one >{place}/rows")
    assert site.sh("omview run --on node2 -- sh adds", cwd=site.shared) == "one\n"
    assert site.sh(f"cat {place}/rows*; rm {place}/rows") == "one\ntwo\n"


def test_work_that_reads_a_file_in_home_s_memory_returns_there(site):
    site.sh("echo one >/dev/shm/input; cp /bin/uname /dev/shm/program")
    assert site.sh("omview run --on node2 -- sh -c 'cat /dev/shm/input; uname -n'") == "one\nnode1\n"
    assert "cannot see /dev/shm/program" in site.sh("! omview run --on node2 -- /dev/shm/program -n 2>&1")
    site.sh("rm /dev/shm/program")
    assert site.sh("seq 6 | omview run --each - -- sh -c 'cat /dev/shm/input'; rm /dev/shm/input") == "one\n" * 6


def test_a_start_gets_the_temporary_files_that_a_variable_or_a_link_names(site):
    site.sh("echo input >/tmp/linked; ln -s /tmp/linked link")
    assert site.sh("omview run --on node2 -- cat link") == "input\n"
    assert site.sh('export TMPDIR=$(mktemp -d); test -f "$(omview run --on node2 -- mktemp)"; echo made') == "made\n"


def test_a_venv_that_only_home_has_works(site):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", site.shared / "venv"], check=True)
    site.sh(f"cp -a {site.shared}/venv .; echo 'N = 7' >$(echo venv/lib/*/site-packages)/only_here.py")
    assert site.sh("omview run --on node2 -- venv/bin/python -c 'import only_here; print(only_here.N)'") == "7\n"


@pytest.mark.long
def test_a_program_in_usr_that_only_home_has_starts_and_moves(site):
    if site.system is None:
        pytest.skip("only root can make a directory in /usr")
    site.sh(f"cp /bin/sleep {site.system}/nap; cp /bin/ls {site.system}/list")
    assert site.sh(f"omview run --on node2 -- ls {site.system}", cwd=site.shared) == ""
    assert site.sh(f"omview run --on node2 -- {site.system}/list {site.system}", cwd=site.shared) == "list\nnap\n"
    site.sh(f"omview run -d --name nap -- {site.system}/nap 600", cwd=site.shared)
    site.cluster.migrate("nap", "node2"), site.cluster.migrate("nap", "node3")
    site.sh("omview kill nap")


@pytest.mark.long
@pytest.mark.parametrize("packages", ["equal", "other"])
def test_another_machine_gives_its_names_and_with_equal_packages_its_system(site, packages):
    if site.system is None or not os.path.exists(PACKAGES):
        pytest.skip("needs root, and a machine with dpkg")
    covers = {"/proc/sys/kernel/random/boot_id": "other", "/etc/hosts": "127.0.0.9 known-there"}
    covers |= {PACKAGES: "Package: other"} if packages == "other" else {}
    site.sh(f"echo node >{site.system}/whose", "node3"), site.sh(f"echo home >{site.system}/whose")
    for number, (path, text) in enumerate(covers.items()):
        site.sh(f"echo '{text}' >cover-{number}; mount --bind cover-{number} {path}", "node3")
    try:
        script = f"cat {site.system}/whose; getent hosts known-there; id -un"
        site.waiting(packages, "exec 3>>/tmp/log", script, "--on node3")
        site.cluster.migrate(packages, "node1"), site.cluster.migrate(packages, "node3")
        assert site.finish(packages) == ["node" if packages == "equal" else "home", "127.0.0.9", "known-there", "root"]
    finally:
        site.sh(f"umount -l {' '.join(covers)}; rm {site.system}/whose", "node3"), site.sh(f"rm {site.system}/whose")


def test_a_disk_that_is_mounted_later_is_not_taken_for_shared(site):
    (later := site.shared / "later").mkdir()
    (later / "file").write_text("home\n")
    assert site.sh("omview run --on node3 -- cat file", cwd=later) == "home\n"
    site.sh(f"mount -t tmpfs later {later}; echo node >{later}/file", "node3")
    try:
        assert site.sh("omview run --on node3 -- cat file", cwd=later) == "home\n"
    finally:
        site.sh(f"umount -l {later}", "node3")


def test_a_network_disk_is_proven_and_used_directly(site):
    if (mounted := site.cluster.mounted) is None:
        pytest.skip("needs libfuse")
    said = site.sh("omview run --on node2 -- stat -c %d .", cwd=mounted)
    assert said == site.sh("stat -c %d .", "node2", mounted)
    assert not list(mounted.glob(".omview-proof-*"))


def test_a_node_without_fuse_takes_only_work_that_is_to_have_its_files(site):
    site.sh("mount --bind /dev/fuse /dev/fuse; mount -o remount,bind,nodev /dev/fuse", "node3")
    try:
        site.waiting("needs-tmp", "true", "uname -n", cwd=site.shared)
        for command in ("run --on node3 -- true", "migrate needs-tmp node3"):
            said = " ".join(site.sh(f"! omview {command} 2>&1", cwd=site.shared).split())
            assert ("may use the /tmp of node1" in said, 'own_paths = ["/tmp", "/var/tmp"]' in said) == (True, True)
        assert site.finish("needs-tmp") == ["node1"]
        assert "--files check" in " ".join(site.sh("! omview run --on node3 -- true 2>&1").split())
        site.sh("omview run --on node3 --files check -- true")
    finally:
        site.sh("umount -l /dev/fuse", "node3")


@pytest.mark.long
def test_an_adopted_program_keeps_the_default_after_one_move_with_all_of_home_s_files(site):
    pid = site.sh("setsid sleep 600 </dev/null >/dev/null 2>&1 & echo $!", cwd=site.shared).strip()
    site.sh(f"omview migrate {pid} node2 --files home; omview migrate sleep home")
    assert "own_files" in site.sh("omview can-move sleep --json")
    site.sh("omview kill sleep")


@pytest.mark.long
def test_a_lost_job_restarts_on_another_node_with_its_home_s_files(site):
    site.waiting("saved", "exec 3>>journal; echo 1 >&3", "echo 2 >&3", "--on node2 --checkpoint 1h")
    site.sh("omview checkpoint saved; omview job saved only node3")
    site.sh("kill -KILL $(pgrep -x --ns $$ --nslist net omview-pod)", "node2")
    wait_for(lambda: site.cluster.jobs()["saved"]["node"] == "node3")
    site.finish("saved")
    assert site.sh("cat journal") == "1\n2\n"


@pytest.mark.long
def test_a_suspended_job_resumes_on_another_node_with_its_home_s_files(site):
    site.waiting("paused", "exec 3>>paused; echo 1 >&3", "echo 2 >&3; echo 3 >>paused", "--on node2")
    site.sh("omview suspend paused; omview resume paused --on node3")
    assert site.cluster.jobs()["paused"]["node"] == "node3"
    site.finish("paused")
    assert site.sh("cat paused") == "1\n2\n3\n"


@pytest.mark.long
def test_a_home_that_only_lets_others_look_keeps_its_jobs_since_it_would_never_hear_of_them(site):
    config = "$XDG_CONFIG_HOME/omview/config.toml"
    site.sh(f"sed -i '1i share = \"look\"' {config}")
    try:
        site.cluster.restart("node1")
        site.waiting("looked", "true", "uname -n", cwd=site.shared)
        for files in ("auto", "home", "check"):
            for command in (f"run --files {files} --on node2 -- true", f"migrate --files {files} looked node2"):
                said = site.sh(f"! timeout -s KILL 60 omview {command} 2>&1", cwd=site.shared)
                assert 'share = "work"' in " ".join(said.split())
        assert site.finish("looked") == ["node1"]
        assert site.sh("seq 6 | omview run --each - -- sh -c 'uname -n'", cwd=site.shared).split() == ["node1"] * 6
    finally:
        site.sh(f"sed -i 1d {config}")
        site.cluster.restart("node1")


def test_a_directory_on_the_way_in_which_the_user_can_create_names_stays_home_s(site):
    (export := site.shared / "export-below").mkdir()
    for node in ("node1", "node2"):
        site.sh(f"mkdir below; mount --bind {export} below", node)
    site.sh("omview run --on node2 -- touch here ../beside", cwd=site.disk / "below")
    assert site.sh("ls beside below/here").split() == ["below/here", "beside"]


@pytest.mark.long
def test_a_job_that_has_touched_nothing_at_home_is_taken_over_and_ends_without_it(site, above):
    site.waiting("free", "true", f"echo done >{above}/links/data/free-result", "--on node2", above / "nfs/job")
    site.waiting("bound", f"echo x >{site.disk}/bound", "true", "--on node2", site.shared)
    site.cluster.doors.pop("node1").close()
    subprocess.run([sys.executable, "-m", "omview", "lab", "off", "--name", site.cluster.name, "node1"], check=True)
    wait_for(lambda: site.cluster.omview("node2", "resolve", "free", "takeover", "--yes").returncode == 0)
    assert "works on the files" in site.cluster.omview("node2", "resolve", "bound", "takeover", "--yes").stderr
    (site.shared / "go-free").touch()
    site.sh("omview wait free", "node2")
    assert (site.shared / "export/free-result").read_text() == "done\n"
