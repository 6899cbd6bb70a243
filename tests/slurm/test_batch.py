"""`omview batch`, `save` and `suspend`, typed by an ordinary user at a site with Slurm."""

import itertools
import json
import os
import shlex
import shutil
from pathlib import Path

import pytest

from tests.slurm.lab import CAN_BE_STRICT, CAN_RUN, HOME, NODES, slurm_site
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.criu,
    pytest.mark.xdist_group("slurm"),
    pytest.mark.skipif(not CAN_RUN, reason="it needs root and Slurm: make test-slurm"),
]
long = pytest.mark.long
needs_strict = pytest.mark.skipif(not CAN_BE_STRICT, reason="it needs control groups of version 1")
SIMULATE = "python simulate.py 4 rewinds <input"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def whole_site():
    with slurm_site(f"slurm{os.getpid()}") as made:
        yield made


@pytest.fixture
def site(whole_site):
    yield whole_site
    whole_site.root("scancel --user=ana --signal=KILL; pkill -KILL -u ana || :")
    wait_for(lambda: not whole_site.root("squeue -h"), 120)


class Work:
    """A directory of ana's, and the Slurm job that works there."""

    def __init__(self, site):
        self.site, self.cwd = site, f"{HOME}/{next(_numbers)}"
        site.ana(f"mkdir {self.cwd}; seq -f %0100g 10000 >{self.cwd}/input")
        self.path = site.path(self.cwd)
        shutil.copy(Path(__file__).with_name("simulate.py"), self.path)

    def type(self, script, **more):
        return self.site.ana(script, self.cwd, **more)

    def submit(self, options="", script=f"omview batch -- {SIMULATE}"):
        self.job = self.type(f"sbatch --parsable --requeue -o out {options} --wrap {shlex.quote(script)}").strip()
        return self

    def read(self, pattern):
        return "".join(path.read_text() for path in self.path.glob(pattern))

    def until(self, true):
        wait_for(true, 150, self._describe)

    def _describe(self):
        logs = self.site.root("tail -n 12 /srv/*.log") + self.read("*.omview/log")
        return f"{self.state('State,Reason:40')}\n{logs}\n{self.read('out')[-2000:]}"

    def logged(self, words, times=1):
        self.until(lambda: self.read("*.omview/log").count(words) >= times)

    def works(self):
        before = len(self.read("steps"))
        self.until(lambda: len(self.read("steps")) > before + 20)
        return self

    def state(self, fields="State"):
        return self.type(f"squeue -h -t all -j {self.job} -O {fields}").strip()

    def requeue_elsewhere(self):
        node = self.state("BatchHost")
        self.type(f"scontrol requeuehold {self.job}")
        self.until(lambda: self.state() == "PENDING")
        self.type(f"scontrol update job={self.job} ExcNodeList={node}; scontrol release {self.job}")

    def ends(self):
        self.until(lambda: self.state() in ("COMPLETED", "FAILED", "CANCELLED", "OUT_OF_MEMORY"))
        return int(self.state("exit_code")) >> 8

    def ends_as_undisturbed(self, before=""):
        self.type("touch hurry")
        assert self.ends() == 7, self.read("out")[-2000:]
        self.is_as_undisturbed(before)

    def is_as_undisturbed(self, before=""):
        plain = Work(self.site)
        plain.type(f"touch hurry; {SIMULATE} >out", status=7)
        for name, expected in (
            ("out", before + plain.read("out")),
            *((one, plain.read(one)) for one in ("steps", "total")),
        ):
            lines = itertools.zip_longest(self.read(name).splitlines(), expected.splitlines())
            assert next((pair for pair in lines if pair[0] != pair[1]), None) is None, name
        assert len(list(self.path.glob("start.*"))) == 1


def leftovers(site):
    """Without the undo logs, which stay with the last save of a job that has failed, as all do here."""
    files = "find /dev/shm /var/tmp -name '.omview-undo-*' -prune -o -user ana -print"
    look = f"ps -o args= -u ana; {files} || echo omview-batch-: being removed"
    return "".join(site.root(f"set +e; {look}", node) for node in NODES)


def test_a_requeued_job_resumes_on_another_node_and_leaves_nothing_behind(site):
    work = Work(site).submit(script=f"echo before; omview batch -- {SIMULATE} || (echo $? >>after; exit 7)").works()
    work.requeue_elsewhere()
    work.ends_as_undisturbed("before\n")
    assert work.read("after") == "7\n"
    assert {path.name for path in work.path.glob("*.omview/[!.]*.omview*")} == {
        "failed.omview",
        "failed.omview.resumed",
    }
    assert len(list(work.path.glob("*.omview/.omview-undo-*"))) == 1  # `resume --again` needs it
    assert leftovers(site) == ""
    assert not site.path(f"{HOME}/.local").exists()


@long
def test_it_outlives_the_time_limit(site):
    work = Work(site).submit("--time=1 --open-mode=append")
    work.logged("resumed")
    assert "requeued" in work.read("*.omview/log")
    work.ends_as_undisturbed()


@long
def test_it_outlives_preemption(site):
    work = Work(site).submit("-w node2", "cat input | omview batch -- python simulate.py 4").works()
    work.type("sbatch -p urgent -w node2 -c 2 -o /dev/null --wrap true")
    work.logged("resumed")
    assert "and ended" in work.read("*.omview/log")
    work.ends_as_undisturbed()


@long
def test_after_sigkill_it_resumes_from_its_last_save(site):
    work = Work(site).submit("--open-mode=append")
    work.logged("saved")
    work.works()
    site.root("pkill -KILL -u ana", work.state("BatchHost"))
    work.ends()
    work.type(f"scontrol requeue {work.job}")
    work.logged("resumed")  # a file that is made before could be the job's own work
    work.ends_as_undisturbed()


@long
def test_a_program_that_gets_slurms_sigterm_itself_is_not_taken_for_finished(site):
    polite = shlex.quote(f"trap 'exit 0' TERM; {SIMULATE}")
    work = Work(site).submit(script=f"omview batch -- sh -c {polite}")
    work.logged("saved")
    site.root("pkill -TERM -u ana", work.state("BatchHost"))
    work.ends()
    work.type(f"scontrol requeue {work.job}")
    work.logged("resumed")  # a file that is made before could be the job's own work
    work.ends_as_undisturbed()


@long
def test_each_task_of_an_array_requeues_only_itself(site):
    work = Work(site)
    wait = "echo begins; until [ -e hurry ]; do sleep 0.2; done; echo ends"
    array = work.submit("--array=1-2 -o out%a", f"omview batch -- sh -c '{wait}'").job
    work.until(lambda: work.read("out?") == "begins\n" * 2)
    work.type(f"scancel --batch --signal=USR1 {array}_2")
    work.logged("resumed")
    work.type("touch hurry")
    for task in (1, 2):
        work.job = f"{array}_{task}"
        assert (work.ends(), work.state("RestartCnt"), work.read(f"out{task}")) == (0, str(task - 1), "begins\nends\n")


@long
def test_it_says_when_it_starts_from_the_beginning(site):
    work = Work(site).submit(script="omview batch -- sh -c 'echo once; kill -9 $$'")
    work.ends()
    work.type(f"scontrol requeue {work.job}")
    work.ends()
    assert "starts again from the beginning\nonce\n" in work.read("out")


@long
def test_scancel_does_not_requeue_and_a_new_job_can_resume(site):
    work = Work(site).submit().works()
    (directory,) = (path.name for path in work.path.glob("*.omview"))
    assert "uses" in work.type(f"srun omview batch --dir {directory} || :")
    work.type(f"scancel {work.job}")
    work.ends()
    assert work.state("State,RestartCnt").split() == ["CANCELLED", "0"]
    work.submit(script=f"omview batch --dir {directory} <input").ends_as_undisturbed()


@long
def test_two_allocations_on_one_node_do_not_meet(site):
    first, second = (Work(site).submit("-w node3").works() for _ in range(2))
    first.ends_as_undisturbed()
    second.works().ends_as_undisturbed()


@long
@needs_strict
def test_a_job_that_uses_most_of_its_memory_is_saved_on_a_warning(site):
    work = Work(site).submit("--mem=1000", "omview batch -- python simulate.py 800 <input").works()
    work.type(f"scancel --batch --signal=USR1 {work.job}")
    work.logged("resumed")
    work.ends_as_undisturbed()


@long
def test_a_library_is_updated_in_between(site):
    work, build = Work(site), "rm -f lib.so; echo 'int n[{}] = {{1}};' | cc -shared -xc -o lib.so -"
    work.type(build.format(1))
    work.submit(script=f"omview batch -- env LD_PRELOAD=./lib.so {SIMULATE}").works().requeue_elsewhere()
    work.type(build.format(9999))
    work.logged("changed since: lib.so")
    work.ends_as_undisturbed()


@long
def test_slurms_commands_work_inside_a_job(site):
    inside = "srun echo step; squeue -h -o %u; sbatch -Q -W -o other --wrap 'echo other'; echo left >$TMPDIR/result"
    inside += "; cp $TMPDIR/result /tmp"
    work = Work(site).submit(
        script=f"omview batch -- sh -ec {shlex.quote(inside)}; cat other /tmp/result; rm $TMPDIR/result"
    )
    assert work.ends() == 0, work.read("out")
    assert [line for line in work.read("out").splitlines() if "was not saved" not in line] == [
        "step",
        "ana",
        "other",
        "left",
    ]


@long
def test_several_nodes_are_a_cluster(site):
    work = Work(site)
    spin = "import os\nwhile not os.path.exists('away'):\n    sum(range(10**6))\n"
    spin += "    if os.uname().nodename != os.environ['SLURMD_NODENAME']: open('away', 'w').close()\nprint('done')\n"
    (work.path / "spin.py").write_text(spin)
    (work.path / "Makefile").write_text("all: 1 2 3 4\n1 2 3 4:\n\t@python spin.py\n")
    work.submit("-N 3", f"taskset -c {min(os.sched_getaffinity(0))} omview batch -- make -j4")
    assert (work.ends(), work.read("out")) == (0, "done\n" * 4)
    assert list(work.path.glob("*.omview")) == []


def is_saved_with_its_parts(site, meanwhile=":"):
    work = Work(site)
    spin = "import os\nwhile not os.path.exists('hurry'):\n    sum(range(10**6))\n"
    spin += "    if os.uname().nodename != os.environ['SLURMD_NODENAME']: open('away', 'w').close()\n"
    (work.path / "spin.py").write_text(spin)
    script = "for n in 1 2 3; do python spin.py & done; wait; echo one; until [ -e end ]; do sleep 1; done; echo two"
    work.submit("-N 2", f"taskset -c {min(os.sched_getaffinity(0))} omview batch -- sh -c '{script}'")
    work.logged("saved")  # the early periodic save: deleting its files meanwhile would rightly make it fail
    (work.path / "away").unlink(missing_ok=True)
    work.until((work.path / "away").exists)
    for node in NODES:
        site.root(meanwhile, node)
    work.type(f"scancel --batch --signal=USR1 {work.job}")
    work.logged("resumed")
    work.type("touch hurry end")
    assert (work.ends(), work.read("out")) == (0, "one\ntwo\n")


@long
def test_a_job_on_several_nodes_is_saved_with_its_parts(site):
    is_saved_with_its_parts(site)


@long
def test_a_logout_from_its_nodes_does_not_keep_a_job_from_being_saved():
    with slurm_site(f"logout{os.getpid()}", strict=False) as site:
        logout = "find /dev/shm -xdev -user ana -delete"
        is_saved_with_its_parts(site, f"until {logout}; do :; done")  # a move may add and delete files meanwhile
        wait_for(lambda: "omview-batch-" not in leftovers(site))


@long
@needs_strict
def test_with_a_private_dev_shm_the_engine_stays_in_memory(site):
    work = Work(site).submit().works()
    assert site.root("find /var/tmp -name 'omview-batch-*'", work.state("BatchHost")) == ""
    work.ends_as_undisturbed()


@long
def test_a_site_without_user_namespaces_is_named_at_the_start(site):
    script = "echo 0 >/proc/sys/user/max_user_namespaces; omview batch -- touch ran"
    work = Work(site).submit(script=f"unshare -c --keep-caps sh -c {shlex.quote(script)}")
    assert work.ends()
    assert "forbids user namespaces" in work.read("out")
    assert not (work.path / "ran").exists()


@long
def test_where_slurm_tracks_by_parents_no_process_escapes():
    with slurm_site(f"loose{os.getpid()}", strict=False) as site:
        work = Work(site).submit().works()
        work.requeue_elsewhere()
        work.works()
        site.root("pkill -KILL -u ana -f '[o]mview batch'", work.state("BatchHost"))
        work.ends()
        work.until(lambda: not any(word in leftovers(site) for word in ("python", "omview-batch-")))
        work.type(f"scontrol requeue {work.job}")
        work.logged("resumed", 2)
        work.ends_as_undisturbed()


@long
def test_a_file_resumes_on_another_machine_with_the_rest_of_its_input(site):
    work = Work(site)
    work.type(f"omview run --name sim --files check -- {SIMULATE} >out 2>errors &")  # so its input is forwarded
    work.works().type("omview save sim sim.job; omview serve --stop; touch hurry")
    work.until(lambda: "saved in" in work.read("errors"))
    assert "It can resume here" in work.type("omview resume --dry-run sim.job", node="node2")
    assert "<INPUT" in work.type("! omview resume sim.job", node="node2")
    work.type("omview resume sim.job <input >>out", node="node2", status=7)
    assert "resumed already" in work.type("omview resume sim.job <input || omview serve --stop", node="node2")
    work.is_as_undisturbed()


@long
def test_one_machine_is_drained_to_its_disk(site):
    work = Work(site)
    work.type(f"omview run -d --name sim -- sh -c '{SIMULATE} >>out'")
    assert "safe to reboot" in work.works().type("omview drain --suspend node1; omview serve --stop; rm /tmp/closed-*")
    work.type("omview serve --daemon; touch hurry")
    assert [job["state"] for job in json.loads(work.type("omview jobs --json"))] == ["suspended"]
    assert "sim has resumed" in work.type("omview undrain node1")
    work.until(lambda: "kept" in work.read("out"))
    work.is_as_undisturbed()
