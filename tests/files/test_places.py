"""Which mounts of two machines count as the same, and which places of a job are its home's."""

import fcntl
import json
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from omcore.files.places import in_use, passages, proof, survey, witnesses
from omcore.files.places.table import Work, is_proven, table_for
from omcore.host.linux import procfs
from omcore.moves.driver.shared_disks import _apart_from_clone
from omcore.protocol.messages.disks import DIRECTORY, UNUSED, AskMarks, Disk, Disks, Mark
from omcore.types import PlaceTable, replace
from omcore.types.redirections import NamedFile, RedirectedFile, Redirections

TOPS = dict.fromkeys("/proc /sys /dev /run /tmp /usr /etc /var /opt /home /scratch".split(), DIRECTORY)
TOPS |= {"/bin": "->'usr/bin'", "/root": UNUSED}
NFS = Disk("/home", "nfs4", "server:/home")
TOP = Mark(1, 2, 3)
ANN = "/home/ann"


def machine(boot, *mounts, **fields):
    return replace(Disks(boot, "x86_64", "same", TOPS, (Disk("/", "ext4"), *mounts)), **fields)


def begun(home, node, /, **on_node):
    """The machines were installed from one image, so all numbers are equal unless a test says otherwise."""
    marks = dict.fromkeys(proof.tops_of(home, node), TOP)
    return proof.begin(home, node, marks, marks | {f"/{top}": mark for top, mark in on_node.items()})


def laptop(**node):
    return begun(machine("a"), machine("b", **node))


def cluster(**node):
    return begun(machine("a", NFS), machine("b", NFS, **node))


def at_home(found, work, *paths):
    table = table_for(found, work)
    return [path for path in paths if table and table.is_at_home(path)]


def test_run_lock_is_home_s_without_making_a_job_depend_on_its_home():
    found = begun(machine("a", NFS, locks=(5, 1)), machine("b", NFS, locks=(5, 1)))
    assert at_home(found, Work(ANN), "/run", "/run/user/1", "/run/lock/x") == ["/run/lock/x"]
    assert table_for(found, Work(ANN)).independent
    assert not table_for(found, Work(ANN, named=("/run/lock",))).independent
    assert not at_home(cluster(locks=(5, 1)), Work(ANN), "/run/lock")


def test_run_user_is_home_s_without_making_a_job_depend_on_its_home():
    found = begun(machine("a", NFS, users=(5, 1)), machine("b", NFS))
    assert at_home(found, Work(ANN), "/run", "/run/user/1", "/run/lock/x") == ["/run/user/1"]
    assert table_for(found, Work(ANN)).independent


def test_equal_numbers_prove_a_disk_only_on_one_kernel():
    assert not laptop().is_shared(ANN)
    assert begun(machine("a"), machine("a")).is_shared(ANN)
    own = Disk("/home", "tmpfs")
    assert not begun(machine("a", own), machine("a", own), home=Mark(9, 2, 3)).is_shared(ANN)


@pytest.mark.parametrize(
    ("there", "mark"),
    [
        (Disk("/home", "nfs4", "other:/home"), TOP),
        (NFS, Mark(1, 2, 4)),
        (NFS, Mark(1, 5, 3)),
        (NFS, None),
        (replace(NFS, read_only=True), TOP),
    ],
)
def test_without_a_witness_the_server_the_export_and_the_top_must_be_equal(there, mark):
    assert cluster().is_shared(ANN)
    assert not begun(machine("a", NFS), machine("b", there), home=mark).is_shared(ANN)


@pytest.mark.parametrize(
    ("seen", "shared"),
    [(Mark(7, 50, locked=True), True), (Mark(7, 50), False), (Mark(7, 51, locked=True), False), (None, False)],
)
def test_a_witness_and_its_locks_decide_between_two_kinds_of_mount(seen, shared):
    found = begun(machine("a"), machine("b", NFS))
    assert not found.is_shared(ANN)
    assert proof.witness_places(found, [f"{ANN}/work"]) == {"/home": ("/home", ANN, f"{ANN}/work")}
    file = f"{ANN}/witness"
    found = proof.witnessed(found, {"/home": file}, {file: Mark(1, 50)}, {file: seen} if seen else {})
    assert (found.is_shared("/home/bob"), found.is_shared("/scratch"), found.open) == (shared, False, set())


def test_a_witness_that_the_node_does_not_find_refutes_an_equal_export():
    assert not proof.witnessed(cluster(), {"/home": "/home/w"}, {"/home/w": TOP}, {}).is_shared(ANN)


def test_the_job_s_directory_proves_an_automounted_tree():
    mounts = Disk("/home", "autofs"), Disk(ANN, "nfs4", "server:/ann")
    found = begun(machine("a", *mounts), machine("b", *mounts))
    assert not proof.with_automounts(found, "/scratch").is_shared("/home/bob")
    assert proof.with_automounts(found, ANN).is_shared("/home/bob")


def test_on_one_disk_nothing_comes_from_home():
    assert table_for(begun(machine("a"), machine("a")), Work(ANN)) is None


def test_a_laptop_s_job_gets_all_but_the_node_s_own_places():
    homes = [ANN, f"{ANN}/.ssh", "/opt/x", "/var/x", "/usr/local/bin"]
    nodes = ["/usr/bin", "/etc", "/tmp/x", "/var/tmp/x", "/dev/shm", "/fast", "/var/lib/sss/pipes"]
    found = laptop(tops=TOPS | {"/fast": DIRECTORY})
    assert at_home(found, Work(ANN), *homes, *nodes) == homes
    assert not table_for(found, Work(ANN)).independent


@pytest.mark.parametrize(
    ("node", "work", "home_s"),
    [
        ({"packages": "other"}, Work(ANN), True),
        ({"packages": "other", "architecture": "aarch64"}, Work(ANN), False),
        ({"packages": "other"}, Work(ANN, gpus=True), False),
        ({"packages": "other"}, Work(ANN, home_lacks_program=True), False),
        ({}, Work(ANN, home_system=True), True),
        ({}, Work("/usr/src/app"), True),
    ],
)
def test_the_system_is_home_s_where_the_node_s_will_not_do(node, work, home_s):
    assert at_home(laptop(**node), work, "/usr/lib", "/etc") == ["/usr/lib", "/etc"] * home_s


def test_with_a_shared_home_only_unproven_data_is_home_s_and_the_job_is_independent():
    table = table_for(cluster(packages="other"), Work(ANN))
    assert (table.at_home, table.on_node, table.independent) == (("/scratch",), ("/",), True)


def test_a_table_says_whether_the_job_reaches_a_disk_of_home_directly():
    assert [table_for(found, Work(ANN)).shares for found in (laptop(), cluster())] == [False, True]


def test_with_a_shared_home_a_missing_program_brings_home_s_system():
    table = table_for(cluster(), Work(ANN, home_system=True))
    assert (table.at_home, table.independent) == (("/etc", "/opt", "/scratch", "/usr", "/var"), False)
    assert not table.is_at_home("/var/tmp/x")


def test_own_paths_of_either_machine_stay_the_node_s():
    assert table_for(cluster(own_paths=("/scratch",)), Work(ANN)).at_home == ()
    found = begun(machine("a", own_paths=("/scratch/fast",)), machine("b"))
    assert at_home(found, Work(ANN), "/scratch/slow", "/scratch/fast/x") == ["/scratch/slow"]
    assert is_proven(found, "/scratch/fast/x")


def test_a_job_keeps_home_s_tmp_and_needs_its_home_only_when_it_looks_there():
    table = table_for(cluster(), work := Work(ANN, kept=("/tmp", "/var/tmp")))
    assert (table.is_at_home("/tmp/x"), table.is_at_home("/var/tmp/x"), table.independent) == (True, True, True)
    assert at_home(cluster(own_paths=("/tmp",)), work, "/tmp/x", "/var/tmp/x") == ["/var/tmp/x"]


@pytest.mark.parametrize(
    ("point", "on_node", "served"),
    [
        ("/opt/data", True, ["/opt/data/x"]),
        ("/opt/data", False, ["/opt/data/x", "/opt/other"]),
        ("/var/lib/db", False, ["/var/lib/db/x"]),
        ("/var/log", True, []),
    ],
)
def test_with_a_shared_home_a_disk_below_var_or_opt_is_still_home_s(point, on_node, served):
    disk = Disk(point, "ext4")
    found = begun(machine("a", NFS, disk), machine("b", NFS, *[disk] * on_node))
    assert at_home(found, Work(ANN), f"{point}/x", "/opt/other", "/var/other", "/var/tmp/x", "/usr") == served
    assert table_for(found, Work(ANN)).independent


def test_a_node_that_gets_nothing_from_home_is_not_given_an_output_to_append_to():
    files = RedirectedFile(1, 0, 0, appends=True), RedirectedFile(2, 0, 0)
    named = NamedFile(1, "/nfs/log", 0, 0, 7, 0), NamedFile(2, "/nfs/errors", 0, 0, 8, 0)
    wanted = Redirections(files=files, named=named)
    assert wanted.with_appends_forwarded().named == named[1:]


def test_only_an_appended_file_goes_through_home_and_not_if_one_kernel_has_the_disk():
    work = Work(ANN, appended=(log := f"{ANN}/log",))
    table = table_for(cluster(), work)
    assert (table.appends_through_home(log), table.is_at_home(ANN), table.independent) == (True, False, False)
    assert table_for(begun(machine("a", NFS), machine("a", NFS)), work) is None


def test_appends_stay_direct_in_own_paths_and_to_an_output_that_the_start_has_emptied():
    logs = f"{ANN}/out", f"{ANN}/fast/log"
    table = table_for(cluster(own_paths=(f"{ANN}/fast",)), Work(ANN, appended=logs, own_outputs=logs[:1]))
    assert (any(map(table.appends_through_home, logs)), table.independent) == (False, True)


def test_a_node_that_cannot_trap_appends_gets_a_network_disk_through_home():
    assert at_home(cluster(architecture="aarch64"), Work(ANN), ANN, "/usr") == [ANN]
    assert not at_home(cluster(architecture="aarch64", own_paths=("/home",)), Work(ANN), ANN)


@pytest.mark.parametrize(
    ("work", "served"),
    [
        (Work(ANN, data=("/opt/data",)), ["/opt/data/x", "/opt/cuda"]),
        (Work(ANN, data=("/opt/data",), gpus=True), ["/opt/data/x"]),
        (Work(ANN, data=("/var/lib/db",)), ["/var/lib/db/x"]),
    ],
)
def test_with_a_shared_home_a_directory_of_the_user_below_var_or_opt_is_still_home_s(work, served):
    assert at_home(cluster(), work, "/opt/data/x", "/opt/cuda", "/var/lib/db/x", "/var/log", "/usr") == served
    assert table_for(cluster(), work).independent


def test_a_directory_holds_data_if_the_user_can_write_to_it(tmp_path, monkeypatch):
    monkeypatch.setattr(in_use, "_NO_DATA", ())
    for name, mode in (("tool", 0o555), ("all", 0o777), ("all/below", 0o777), ("app", 0o755), ("app/data", 0o777)):
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(mode)
    found = in_use.data_directories(os.geteuid() + 1, [str(tmp_path)])
    assert sorted(found) == [f"{tmp_path}/all", f"{tmp_path}/app/data"]


def test_a_table_without_places_is_all_of_home():
    assert PlaceTable().is_at_home("/tmp/x")
    assert not PlaceTable().serves_as(PlaceTable(("/",), ("/tmp",)))
    assert not PlaceTable(("/data",), ("/",)).is_at_home("/database")


@pytest.mark.io
def test_a_witness_is_found_locked_and_is_removed_and_no_link_leads_to_a_mark(tmp_path):
    (tmp_path / "link").symlink_to(tmp_path)
    places = witnesses.Places({"/": (str(tmp_path / "missing"), str(tmp_path))})
    ours, theirs = socket.socketpair()
    with ThreadPoolExecutor() as pool, theirs:
        kept = pool.submit(witnesses.keep, places, theirs.fileno())
        with ours:
            file = json.loads(ours.recv(4096))["/"]
            marks = survey.marks(AskMarks((file, str(tmp_path / "link"), "/\0"))).found
            assert {path: (mark.inode, mark.locked) for path, mark in marks.items()} == {
                file: (os.stat(file).st_ino, True)
            }
        kept.result()
    assert os.listdir(tmp_path) == ["link"]


@pytest.mark.io
@pytest.mark.parametrize("held", ["flock", "range", "both"])
def test_a_witness_counts_only_with_both_kinds_of_lock(tmp_path, held):
    """Between an NFS server and its client, only the locks of fcntl() meet."""
    witness = tmp_path / ".omview-proof-1"
    with open(witness, "w") as file, open(f"{witness}-twin", "w") as twin:
        if held != "range":
            fcntl.flock(file, fcntl.LOCK_EX)
        if held != "flock":
            fcntl.lockf(twin, fcntl.LOCK_EX)
        assert witnesses.is_locked(str(witness)) == (held == "both")


@pytest.mark.io
def test_a_mark_shows_only_on_a_kernel_where_its_engine_runs():
    code = "from omcore.files.places import kernel_mark; print(kernel_mark.own(), flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as engine:
        ours = survey.disks((), for_root=False)
        theirs = replace(ours, kernel_mark=int(engine.stdout.readline()))
        assert begun(ours, _apart_from_clone(theirs, ours)).is_shared("/")
        engine.communicate(b"\n")
    assert not begun(ours, _apart_from_clone(theirs, ours)).is_shared("/")


@pytest.mark.io
@pytest.mark.parametrize(("option", "shared"), [(b"none", True), (b"flock", False), (b"all", False)])
def test_without_a_witness_nfs_must_lock_at_its_server(monkeypatch, option, shared):
    line = b"2 1 0:2 / /home rw - nfs server:/home rw,addr=192.0.2.1,local_lock=" + option
    monkeypatch.setattr(procfs, "mounts", lambda: [procfs.Mount(line)])
    disks = survey.disks((), for_root=False)
    assert begun(disks, replace(disks, boot="other")).is_shared(ANN) == shared


@pytest.mark.io
def test_a_script_starts_from_its_interpreter_too(tmp_path):
    (script := tmp_path / "tool").write_text("#!/usr/bin/env sh\n")
    script.chmod(0o755)
    work = survey.work_of(survey.Command(str(tmp_path), ("./tool",), path="/bin"))
    assert (work.programs[0], work.home_lacks_program) == ("/bin/sh", False)
    assert survey.work_of(survey.Command(str(tmp_path), ("./other",))).home_lacks_program


@pytest.mark.io
@pytest.mark.io
def test_passages_lead_to_shared_disks_also_by_links_but_not_where_the_user_can_create_names(tmp_path, monkeypatch):
    top = os.path.realpath(tmp_path)
    shared = [f"{top}/{name}" for name in ("nfs/a/job", "open/below/job", "auto/ann")]
    for path in (*shared, f"{top}/nfs/usb", f"{top}/srv/links", f"{top}/other", f"{top}/local/fast"):
        os.makedirs(path)
    os.symlink("nfs/a", f"{top}/data")
    os.symlink("../../data/job/deep", f"{top}/srv/links/project")
    os.symlink("../nfs/usb", f"{top}/other/stick")
    monkeypatch.setattr(passages, "TEMPORARY", ())
    monkeypatch.setattr(os, "access", lambda path, mode, **_: mode != os.W_OK or path == f"{top}/open")  # for root too
    home = machine("a", Disk(f"{top}/auto", "autofs"), own_paths=(f"{top}/local/fast",))
    found = proof.Proof(home, machine("b"), {"/": False} | dict.fromkeys(shared, True))
    table = passages.find(passages.Ways(PlaceTable((top,), ("/", *shared, *home.own_paths)), found))
    assert [path.removeprefix(top) for path in table.passages] == ["", "/local", "/nfs", "/nfs/a", "/srv", "/srv/links"]
    assert [table.leads_through_home(path) for path in (*shared, f"{top}/nfs/usb")] == [False, True, True, True]


@pytest.mark.io
def test_an_image_inside_a_shared_disk_is_not_shared_but_those_of_containers_do_not_count(monkeypatch):
    lines = (
        b"1 0 8:1 / / rw - ext4 /dev/sda rw",
        b"2 1 0:2 / /home rw - nfs4 server:/home rw,addr=192.0.2.1",
        b"3 2 0:3 / /home/ann/data ro - squashfs /dev/loop0 ro",
        b"4 1 0:4 / /var/lib/docker/1/merged rw - overlay overlay rw",
    )

    def with_mounts(count, boot):
        monkeypatch.setattr(procfs, "mounts", lambda: list(map(procfs.Mount, lines[:count])))
        return replace(survey.disks((), for_root=False), boot=boot)

    found = begun(with_mounts(4, "a"), with_mounts(2, "b"), **{"home/ann/data": Mark(1, 9, 3)})
    assert found.regions == {"/": False, "/home": True, "/home/ann/data": False}
