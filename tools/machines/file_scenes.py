"""What two whole machines that share no disk must do with default settings: ana's files are only on m1."""

from __future__ import annotations

from tools.machines import conda
from tools.machines.first_steps import follow_readme
from tools.machines.installed import give_installation
from tools.machines.qemu import Machine
from tools.machines.scenes import OMVIEW, PATIENCE_S, Cluster, restarts, until

TASKS = 100
SIMULATE = """import os, sys, model
number = int(sys.argv[1])
if number % 50 == 0:
    import numpy
with open(f"result{number}", "w") as result:
    print(number * model.FACTOR, sys.prefix, os.uname().nodename, file=result)
"""
SNAKEFILE = """
rule gather:
    input: "square2"
    output: "result"
    localrule: True
    shell: "cat {input} >{output}"
rule square:
    output: "square{n}"
    shell: "echo $(({wildcards.n} * {wildcards.n})) $(uname -n) >{output}"
"""
POOL = """import multiprocessing, os
def work(number):
    sum(range(3_000_000))
    with open(f"piece{number}", "w") as piece:
        print(number, file=piece)
    return f"piece{number}", os.uname().nodename
with multiprocessing.Pool(3) as pool:
    done = []
    while [node for _, node in done].count("m2") < 10:
        for name, node in pool.imap_unordered(work, range(len(done), len(done) + 6)):
            assert open(name).read().strip() == name.removeprefix("piece")
            done.append((name, node))
print("right", len(done))
"""
ROWS = "exec 3>>rows; until [ -e end ]; do echo $((++n)) >&3; echo $n >next; mv next last; sleep 1; done"
IN_TMP = (
    "echo closed >/tmp/$0.1; exec 3>/tmp/$0.2; echo open >&3; touch $0; "
    "until [ -e end ]; do sleep 1; done; echo later >&3; cat /tmp/$0.1 /tmp/$0.2"
)


class Work(Cluster):
    """ana's commands in a new directory on m1, with her environment active."""

    def __init__(self, first: Machine, second: Machine, name: str) -> None:
        self.name, self.enter = name, f"cd {name} && export PATH={conda.PREFIX}/bin:~/slurm:$PATH &&"
        first.run(f"mkdir {name}")
        super().__init__(first, second, f"{self.enter} {OMVIEW}")

    def shell(self, line: str, text: str = "") -> str:
        """Run a line there."""
        return self.first.run(f"{self.enter} {line}", text=text)

    def rows(self) -> int:
        """Return how far `ROWS` has counted; each number must be there once."""
        rows = self.shell("{ cat rows || true; }").split()
        assert rows == [str(number + 1) for number in range(len(rows))], rows
        return len(rows)

    def counts_on(self) -> None:
        """Wait until `ROWS` has written three more."""
        before = self.rows()
        until("the job writes", lambda: self.rows() > before + 2)

    def left_nothing(self) -> None:
        """The other machine's own disk has neither the directory nor the environment."""
        self.second.run(f"test ! -e {self.name} && test ! -e {conda.PREFIX}")


def apart(first: Machine, second: Machine) -> None:
    """the README's commands join two machines, and doctor says that they share no disk"""
    give_installation(first, "ana", "/home/ana")
    first.run(f"mv {conda.SUPPLIED} {conda.PREFIX} && chown -R ana: {conda.PREFIX} && sync", "root")
    second.run(f"mv {conda.SUPPLIED} /root", "root")
    follow_readme(first, second, "ana")
    assert "m2: none" in (said := Cluster(first, second).tries("doctor")[1]), said


def sweep(first: Machine, second: Machine) -> None:
    """100 tasks run in a conda environment that only m1 has, and an edited module counts at once"""
    ana = Work(first, second, "sweep")
    ana.shell("cat >simulate.py", SIMULATE)
    for name, factor, tasks in (("first", 1, TASKS), ("edited", 60, 6)):
        ana.shell(
            f"echo FACTOR = {factor} >model.py; rm -rf __pycache__; seq {tasks} | sed 's/^/python simulate.py /' >runs"
        )
        ana.say(f"run -d --name {name} --only {'m1,m2' if factor == 1 else 'm2'} --each runs")
        ana.say(f"wait {name}")
        results = [line.split() for line in ana.shell(f"cat $(seq -f result%g {tasks})").splitlines()]
        assert [row[:2] for row in results] == [[str(factor * (n + 1)), conda.PREFIX] for n in range(tasks)], results
        assert (away := [row[2] for row in results].count("m2")) > 3, results
        print(f"      {away} of {tasks} tasks ran on m2", flush=True)
    ana.left_nothing()


def workflow(first: Machine, second: Machine) -> None:
    """a rule of Snakemake, which only m1 has, runs on m2, and its result and log are on m1"""
    ana = Work(first, second, "workflow")
    ana.shell("cat >Snakefile", SNAKEFILE)
    ana.say("slurm install ~/slurm")
    options = "--slurm-no-account --slurm-keep-successful-logs --default-resources mem_mb=200 runtime=60"
    ana.shell(f"python -m snakemake --executor slurm --jobs 2 {options} slurm_extra=\"'--exclude=m1'\"")
    assert (said := ana.shell("cat result")) == "4 m2\n", said
    ana.shell("grep -rq square2 .snakemake/slurm_logs")
    ana.left_nothing()


def pool(first: Machine, second: Machine) -> None:
    """workers of a Pool leave by themselves, and their parent reads each file as soon as it hears of it"""
    ana = Work(first, second, "pool")
    ana.shell("cat >pool.py", POOL)
    ana.say("node m1 balance on")
    try:
        ana.say("run --detach --name pool -- python pool.py")
        until("it has ended", lambda: ana.job("pool")["state"] in ("ended", "lost"), 2 * PATIENCE_S)
    finally:  # or it slows all later scenes
        ana.say("node m1 balance off")
        ana.tries("kill pool")
    said = ana.say(f"logs {ana.job('pool')['id']}").split()
    assert said == ["right", ana.shell("ls piece* | wc -l").strip()], said
    ana.left_nothing()


def drained(first: Machine, second: Machine) -> None:
    """m1 is drained and reboots: its job is named as pausing, continues by itself, and writes each row once"""
    ana = Work(first, second, "drained")
    ana.say(f"run --detach --name rows -- bash -c '{ROWS}'")
    ana.counts_on()
    said = ana.say("drain m1")
    assert "rows" in said, said
    assert "pause" in said, said
    restarts(first)
    ana.say("serve --daemon")
    ana.counts_on()
    ana.say("undrain m1")
    ana.shell("touch end")
    ana.say("wait rows")
    assert ana.rows() == int(ana.shell("cat last"))
    ana.left_nothing()


def temporary(first: Machine, second: Machine) -> None:
    """m1 reboots, which erases its /tmp: a job that had left before and one that is drained have their files again"""
    ana = Work(first, second, "temporary")
    for name in ("before", "drained"):
        ana.say(f"run --detach --name {name} -- sh -c '{IN_TMP}' {name}")
    until("both have made their files", lambda: ana.shell("ls").split() == ["before", "drained"])
    ana.say("migrate before m2")
    ana.say("drain m1")
    restarts(first)
    ana.say("serve --daemon")
    ana.say("undrain m1")
    ana.shell("touch end")
    for name in ("before", "drained"):
        ana.say(f"wait {name}")
        assert (said := ana.say(f"logs {name}")).split() == ["closed", "open", "later"], said


def node_cut(first: Machine, second: Machine) -> None:
    """m2 loses its power while it fills its cache: the task runs again there, and reads the right bytes"""
    ana = Work(first, second, "node_cut")
    ana.shell("head -c 24M /dev/urandom >input && sleep 65")  # only files that are a minute old are kept on the disk
    ana.shell("cat >runs", "cksum <input >sum; echo >began; until [ -e end ]; do sleep 1; done\n")
    ana.say("run -d --name reads --only m2 --each runs")
    until("it has read its input", lambda: not first.tries("rm node_cut/began")[0])
    _power_cycle(second)
    ana.shell("rm sum; touch end")
    second.run("~/.local/bin/omview serve --daemon")
    ana.say("wait reads")
    ana.shell("cksum <input | cmp - sum")


def home_cut(first: Machine, second: Machine) -> None:
    """m1 loses its power: a job that only reads continues, and one that has just written is lost and says so"""
    ana = Work(first, second, "home_cut")
    ana.shell("seq 1000 >input; sync")
    reader = "exec 3<input; read first <&3; echo ready; until [ -e end ]; do sleep 1; done; echo $first $(wc -l <&3)"
    ana.say(f"run --detach --on m2 --name reader -- bash -c '{reader}'")
    until("it has read", lambda: "ready" in ana.say("logs reader"))
    ana.say(f"run --detach --on m2 --name writer -- bash -c '{ROWS}'")
    ana.counts_on()
    _power_cycle(first)
    ana.say("serve --daemon")
    until("the writer is lost", lambda: ana.job("writer")["state"] == "lost")
    assert "home" in (note := ana.job("writer")["note"]), note
    ana.shell("touch end")
    ana.say("wait reader")
    assert (said := ana.say("logs reader").split())[-2:] == ["1", "999"], said


def _power_cycle(machine: Machine) -> None:
    machine.cut()
    machine.start()
    machine.wait()


SCENES = (apart, sweep, drained, temporary, node_cut, home_cut, pool, workflow)
