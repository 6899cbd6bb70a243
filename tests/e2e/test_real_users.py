"""A user's jobs on hosts where that user has different groups and limits, outside of any user namespace.

Each test runs with the user's own engines, and with root's engines for all users.
"""

import ast
import json
import os
import shlex
import struct
import subprocess
from contextlib import contextmanager

import pytest

from omcore.common.engine_socket import IN_JOB
from omcore.forwarding import fuse
from tests.support.lab.all_users import SHARED, shared_lab
from tests.support.lab.cluster import OMVIEW
from tests.support.tiers import long_except
from tests.support.userkit import OPEN_FUSE
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a user other groups on each host"),
]

OPENS = {"node1": ["music"], "node2": ["films", "games"]}
"""The groups of ana, as the files of `SHARED` that she can read."""
ANSWERS = f"""
import json, os, sys, threading
threading.Thread(target=threading.Event().wait, daemon=True).start()
for line in sys.stdin:
    readable = [name for name in ("films", "games", "music") if os.access("{SHARED}/" + name, os.R_OK)]
    print(json.dumps([os.uname().nodename, readable, os.getpid()]), flush=True)
"""
PROGRAM = f"/usr/bin/python3 -c {shlex.quote(ANSWERS)}"


@pytest.fixture(scope="module", params=["ana", ""], ids=["own engines", "engines for all"])
def lab(request):
    with shared_lab(f"real{os.getpid()}", owner=request.param, files=(8192, 4096)) as made:
        files = f"for group in music films games; do install -m640 -g $group /dev/null {SHARED}/$group; done"
        made.type("root", files, "node2")
        yield made


@contextmanager
def started(lab, command, node="node1"):
    """Run a command as ana, and yield its process; it must end well when its input ends."""
    words = lab.words("ana", f"ulimit -Sn 1024; exec {command}", node)
    # pytest's standard error is a file, in which a part could seek only with /dev/fuse.
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as job:
        yield job
        errors = job.communicate()[1]
    assert job.returncode in (0, os.EX_TEMPFAIL), errors


def runs_on(job, node):
    """Check where the program runs, and that it has ana's groups of that node and no others; return its PID."""
    print(file=job.stdin, flush=True)
    *seen, pid = json.loads(job.stdout.readline())
    assert seen == [node, OPENS[node]]
    return pid


def test_the_engines_are_in_the_initial_user_namespace_and_their_groups_differ(lab):
    engines = [lab.engine(number).pid for number in (1, 2)]
    assert {os.readlink(f"/proc/{pid}/ns/user") for pid in engines} == {os.readlink("/proc/self/ns/user")}
    assert [lab.type("ana", "id -Gn", node).split()[1:] for node in OPENS] == list(OPENS.values())


def test_a_job_has_its_users_groups_of_each_node(lab):
    with started(lab, f"omview run --name trip -- {PROGRAM}") as job:
        runs_on(job, "node1")
        for option, node in (("", "node2"), ("--verify", "node1")):
            lab.type("ana", f"omview migrate {option} trip {node}")
            runs_on(job, node)


def test_so_has_a_part(lab):
    with started(lab, f"omview run --name whole -- sh -c {shlex.quote(PROGRAM + '; true')}") as job:
        lab.type("ana", f"omview migrate whole/{runs_on(job, 'node1')} node2")
        runs_on(job, "node2")
        lab.type("ana", "omview migrate whole home")
        runs_on(job, "node1")


def test_so_has_a_saved_job(lab):
    if lab.engine().uids().real == 0:
        pytest.skip("the engine for all users does not save jobs")
    with started(lab, f"omview run --name kept -- {PROGRAM}") as job:
        runs_on(job, "node1")
        lab.type("ana", f"omview save kept {SHARED}/kept.saved")
    with started(lab, f"omview resume --new-input {SHARED}/kept.saved", "node2") as job:
        runs_on(job, "node2")


@pytest.mark.skipif(not fuse.may_mount(), reason="no /dev/fuse")
def test_so_has_a_worker(lab):
    for node in OPENS:
        lab.type("root", OPEN_FUSE, node)
    script = (
        f"import multiprocessing as m; m.Pool(1).apply(exec, [{'import sys; sys.stdin = open(0)' + ANSWERS!r}, {{}}])"
    )
    with started(lab, f"omview run --name pool -- /usr/bin/python3 -c {shlex.quote(script)}") as job:
        worker = runs_on(job, "node1")
        assert "as a worker" in lab.type("ana", f"omview can-move pool/{worker}")
        lab.type("ana", f"omview migrate pool/{worker} node2")
        runs_on(job, "node2")


@pytest.mark.skipif(not fuse.may_mount(), reason="no /dev/fuse")
def test_a_job_whose_root_is_its_homes_hears_from_its_part_and_its_engine(lab):
    for node in OPENS:
        lab.type("root", OPEN_FUSE, node)
    script = f"{PROGRAM}; test -S {IN_JOB}"
    with started(lab, f"omview run --name rooted -- sh -c {shlex.quote(script)}") as job:
        lab.type("ana", f"omview migrate rooted/{runs_on(job, 'node1')} node2")
        lab.type("ana", "omview migrate --files home rooted node2")
        runs_on(job, "node2")


def test_a_job_is_refused_where_its_user_cannot_open_its_file(lab):
    with started(lab, f"omview run --name reads -- sh -c {shlex.quote(f'exec {PROGRAM} 3<{SHARED}/music')}") as job:
        runs_on(job, "node1")
        said = lab.type("ana", "omview migrate --dry-run reads node2", fails=True)
        assert f"{SHARED}/music cannot be read on node2" in " ".join(said.split())


def test_a_file_in_tmp_may_belong_to_a_group_that_the_other_node_lacks(lab):
    lab.type("ana", "echo old >/tmp/tune; chgrp music /tmp/tune")
    with started(
        lab, f"omview run --name tune -- sh -c {shlex.quote(f'exec 3>>/tmp/tune; {PROGRAM}; echo new >&3')}"
    ) as job:
        runs_on(job, "node1")
        lab.type("ana", "omview migrate tune node2")
        runs_on(job, "node2")
    assert lab.type("ana", "cat /tmp/tune; stat -c %G /tmp/tune").split() == ["old", "new", "music"]


def test_a_job_is_refused_before_the_freeze_if_a_hard_limit_could_end_it(lab):
    with started(lab, f"omview run --name large -- prlimit --nofile=8192 {PROGRAM}") as job:
        runs_on(job, "node1")
        said = " ".join(lab.type("ana", "omview migrate --dry-run large node2", fails=True).split())
        assert "needs a limit of 8192 on open files, and the hard limit on node2 is 4096" in said


def test_a_checkpoint_is_restored_with_the_groups_of_the_other_node(lab):
    """The last test, since node2 stays off.  The job works on the shared disk, so its undo log outlasts node2."""
    script = "while [ $(uname -n) = node2 ]; do sleep 0.1; done; find [fgm]* -readable"
    run = "omview run -d --on node2 --name safe --checkpoint 1h --restart ask"
    lab.type("ana", f"cd {SHARED}; {run} -- sh -c {shlex.quote(script)}")
    lab.type("ana", "omview checkpoint safe")
    subprocess.run([*OMVIEW, "lab", "off", "--name", lab.hosts.name, "node2"], check=True)
    wait_for(lambda: '"lost"' in lab.type("ana", "omview nodes --json"), 120)
    lab.type("ana", "omview restore --yes safe")
    assert lab.type("ana", "omview logs --follow safe").split() == OPENS["node1"]


ACL = "system.posix_acl_access"
NAMES_BEN = [(1, 6, -1), (2, 6, 4242), (4, 0, -1), (16, 6, -1), (32, 0, -1)]
"""Its owner and one other user may read and write, and its group nothing, although its mode shows 660."""
SHOWS = f"import os, struct, sys; print(list(struct.iter_unpack('<HHi', os.getxattr(sys.argv[1], {ACL!r})[4:])))"
COPIES = {
    "sed": "sed -i s/old/new/ file; mv file copy",
    "cp": "cp -p file copy",
    "Python": '/usr/bin/python3 -c \'import shutil; shutil.copy2("file", "copy")\'',
}


def copied_acl(lab, copies, run):
    """Return the ACL of a copy that `run` makes with the script `job`, in home's /tmp."""
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in NAMES_BEN)
    makes = f"import os; open('file', 'w').write('old'); os.setxattr('file', {ACL!r}, {acl!r})"
    script = f"cd $(mktemp -d); /usr/bin/python3 -c {shlex.quote(makes)}; echo {shlex.quote(copies)} >job"
    said = lab.type("ana", f"{script}; ( {run} ) >said 2>&1 || true; /usr/bin/python3 -c {shlex.quote(SHOWS)} copy")
    return ast.literal_eval(said.splitlines()[-1])


ON_X86 = pytest.mark.skipif(os.uname().machine != "x86_64", reason="calls are trapped on x86-64 only")
WAITS = "until [ -e go ]; do sleep 0.05; done; . ./job"
AT_HOME = {
    "start": "omview run -- sh job",
    "tasks": "printf 'true\\nsh job\\n' | omview run -j 1 --only node1 --each -",
    "checkpoints": "omview run --checkpoint 1h -- sh job",
    "seeks": "omview run --files check -- sh job <job",
    "return": f"omview run -d --name back --on node2 -- sh -c '{WAITS}'\n"
    "omview migrate back home; touch go; omview wait back",
}


@ON_X86
@pytest.mark.parametrize(
    ("tool", "way"),
    [
        ("sed", "start"),
        *(pytest.param(tool, "start", marks=pytest.mark.long) for tool in ("cp", "Python")),
        *(pytest.param("sed", way, marks=pytest.mark.long) for way in list(AT_HOME)[1:]),
    ],
)
def test_at_home_a_copy_that_loses_its_acl_stays_closed_to_its_group(lab, tool, way):
    assert copied_acl(lab, COPIES[tool], AT_HOME[way]) == [entry for entry in NAMES_BEN if entry[0] != 2]


@ON_X86
@pytest.mark.skipif(not fuse.may_mount(), reason="no /dev/fuse")
@pytest.mark.parametrize("tool", long_except(COPIES, "sed"))
def test_on_another_node_a_copy_of_one_of_home_s_files_keeps_its_acl(lab, tool):
    for node in OPENS:
        lab.type("root", OPEN_FUSE, node)
    assert copied_acl(lab, COPIES[tool], "omview run --on node2 -- sh job") == NAMES_BEN
