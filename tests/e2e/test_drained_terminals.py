"""The panes of a tmux leave their node in a drain, outlive its reboot, and get a terminal again."""

import json
import os
import shutil

import pytest

from tests.support.adoptkit import may_adopt
from tests.support.lab.cluster import OMVIEW, Screen
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.timeout(240),
    pytest.mark.skipif(not shutil.which("tmux"), reason="needs tmux"),
    may_adopt,
]

TMUX = "env -u TMUX tmux -f /dev/null -L panes"
STEP = "echo begun $1; until [ -e go ]; do sleep 0.05; done; echo ended $1\n"
LOOP = "X=kept; for n in 1 2; do sh step.sh $n | tee -a log; done && echo all >>log"


class Node:
    """node1 of a lab, and a directory on the disk that all hosts share."""

    def __init__(self, cluster, place):
        self.cluster, self.place = cluster, place
        (place / "step.sh").write_text(STEP)

    def sh(self, script):
        done = self.cluster.on("node1", "sh", "-ec", f"cd {self.place}; {script}")
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def pane(self, name, line):
        """Type a line into a new pane, and return the PID of its shell."""
        self.sh(f"setsid -w {TMUX} new -d -s {name} 'exec bash --norc' </dev/null >/dev/null 2>&1")
        self.sh(f"{TMUX} send -t {name} 'touch {name}.up; {line}' Enter")
        wait_for((self.place / f"{name}.up").exists)
        return int(self.sh(f"{TMUX} display -p -t {name} '#{{pane_pid}}'"))

    def read(self, name):
        return " ".join((self.place / name).read_text().split()) if (self.place / name).exists() else ""

    def drain(self, *options):
        return self.cluster.omview("node3", "drain", "node1", *options)

    def switch_off(self):
        self.cluster.doors.pop("node1").close()
        (self.cluster.shared / f"door-{self.cluster.name}-node1").unlink(missing_ok=True)
        assert os.spawnv(os.P_WAIT, OMVIEW[0], [*OMVIEW, "lab", "off", "--name", self.cluster.name, "node1"]) == 0


@pytest.fixture(scope="module")
def own_cluster(shared):
    yield from lab_of_three(shared)


@pytest.fixture
def node(own_cluster):
    (place := own_cluster.shared / f"panes-{os.urandom(4).hex()}").mkdir()
    wait_for(lambda: own_cluster.omview("node3", "nodes", "--json").stdout.count('"up"') == 3)
    yield Node(own_cluster, place)
    own_cluster.on("node1", "sh", "-c", f"{TMUX} kill-server")
    own_cluster.end_jobs()
    own_cluster.omview("node1", "undrain", "node1")


@pytest.mark.parametrize("how", ["hang-ups", pytest.param("power cut", marks=pytest.mark.long)])
def test_a_loop_of_pipelines_outlives_the_reboot(node, how):
    shell = node.pane("busy", LOOP)
    node.pane("idle", "true")
    wait_for(lambda: node.read("log") == "begun 1")
    plan = node.drain("--adopt", "--strict", "--dry-run")
    assert (plan.returncode, plan.stdout.count("would adopt"), node.cluster.living()) == (0, 1, []), plan.stdout
    assert f"would adopt  bash {shell}" in plan.stdout

    done = node.drain("--adopt", "--strict")
    assert (done.returncode, "safe to reboot" in done.stdout) == (0, True), done.stdout + done.stderr
    (job,) = node.cluster.living()
    if how == "hang-ups":
        node.sh(f"{TMUX} kill-server")
        wait_for(lambda: "lost its terminal" in node.sh("omview jobs"))
    node.switch_off()
    (node.place / "go").touch()
    wait_for(lambda: node.read("log") == "begun 1 ended 1 begun 2 ended 2 all")

    node.cluster.restart("node1")
    node.cluster.until("bash", state="running")
    wait_for(lambda: "To get it back, on node1: omview attach bash" in node.cluster.omview("node3", "jobs").stdout)
    assert "To get it back: omview attach bash" in node.sh("omview undrain node1")
    window = Screen(node.cluster.words("node1", "omview", "attach", job))
    try:
        window.wait(r"this is the terminal of bash. \^L redraws")
        window.wait("ended 2")
        window.type('sh -c "echo $X on $(uname -n); exec sleep 600"\r')
        window.wait("kept on node1")
        window.type("\x03")
        window.wait(r"\^C")
        window.type("echo status $?\r")
        window.wait("status 130")
        window.type("exit 5\r")
        assert window.status() == 5
    finally:
        window.close()


@pytest.mark.long
def test_a_pane_that_cannot_move_keeps_its_pipeline_and_the_reboot_is_not_safe(node):
    node.sh("mkfifo named")
    node.pane("other", "exec 3<>named")
    shell = node.pane("busy", "exec 3<>named; sh step.sh 1 3>&- | cat >log 3>&-")
    alone = node.pane("alone", "exec 3<>named; sh step.sh 2 >log2 3>&-; echo next")
    wait_for(lambda: (node.read("log"), node.read("log2")) == ("begun 1", "begun 2"))
    done = node.drain("--adopt", "--strict")
    assert (done.returncode, "safe to reboot" in done.stdout) == (1, False)
    assert f"bash {shell} stays: bash {shell} is connected with" in done.stdout
    assert done.stdout.count("A pipeline moves only together with the shell") == 2
    assert f"The job sh still depends on node1: bash {alone} waits for it there." in done.stdout
    assert [one["name"] for one in json.loads(node.drain("--json").stdout)["dependent"]] == ["sh"]


@pytest.mark.long
def test_a_pipeline_without_its_shell_stays_and_one_that_follows_the_hint_moves(node):
    bare, wrapped = "nohup sh step.sh 1 | nohup cat >log &", 'nohup sh -c "sh step.sh 2 | cat >log2" &'
    node.pane("idle", "true")
    node.pane("closed", f"{bare} {wrapped} until [ -s log -a -s log2 ]; do sleep 0.05; done; read; exit")
    node.sh(f"{TMUX} send -t closed Enter")
    wait_for(lambda: "closed" not in node.sh(f"{TMUX} ls"))
    try:
        done = node.drain("--adopt", "--strict")
    finally:
        (node.place / "go").touch()
    assert (done.returncode, "safe to reboot" in done.stdout) == (1, False), done.stdout
    assert done.stdout.count("Next time, start it as: nohup sh -c 'A | B' &") == 2, done.stdout
    assert "moved  sh -> node" in done.stdout
    wait_for(lambda: (node.read("log"), node.read("log2")) == ("begun 1 ended 1", "begun 2 ended 2"))


@pytest.mark.long
def test_quiet_work_without_a_terminal_and_a_loop_that_reads_keys_are_taken_along(node):
    quiet = "</dev/null >$n.log 2>&1"
    node.pane("closed", f"n=1; setsid sh step.sh $n {quiet}; n=2; sh step.sh $n {quiet} & disown; read; exit")
    node.pane("keys", "until [ -e go ]; do read -sn1 -t 2; done; echo ended >3.log")
    wait_for(lambda: (node.read("1.log"), node.read("2.log")) == ("begun 1", "begun 2"))
    node.sh(f"{TMUX} send -t closed Enter")
    wait_for(lambda: "closed" not in node.sh(f"{TMUX} ls"))
    try:
        done = node.drain("--adopt", "--strict")
    finally:
        (node.place / "go").touch()
    assert (done.returncode, done.stdout.count("adopted  ")) == (0, 3), done.stdout + done.stderr
    wait_for(lambda: all("ended" in node.read(f"{n}.log") for n in (1, 2, 3)))


@pytest.mark.long
def test_the_reboot_is_not_safe_until_a_line_that_was_typed_ahead_has_been_read(node):
    node.pane("busy", "sh step.sh 1 >log")
    wait_for(lambda: node.read("log") == "begun 1")
    node.sh(f"{TMUX} send -t busy 'echo next >>log' Enter")
    done = node.drain("--adopt", "--strict")
    assert (done.returncode, "safe to reboot" in done.stdout) == (1, False), done.stdout
    assert "what was typed ahead waits in its terminal" in done.stdout
    (node.place / "go").touch()
    wait_for(lambda: node.read("log") == "begun 1 ended 1 next")
    assert "safe to reboot" in node.drain("--strict").stdout


@pytest.mark.long
def test_a_shell_moves_only_with_consent_and_never_by_its_own_command(node):
    shell = node.pane("own", "omview migrate $$ node2 --yes 2>said; (omview migrate $$ node2 --yes 2>again &)")
    wait_for(lambda: all("Ask from another terminal" in node.read(name) for name in ("said", "again")))
    refused = node.cluster.omview("node1", "migrate", str(shell), "node2")
    assert (refused.returncode, node.cluster.living()) == (1, [])
    assert "The shell moves with all that runs in it" in refused.stderr
    assert "--yes" in refused.stderr
    node.sh(f"omview migrate {shell} node2 --yes; {TMUX} send -t own 'uname -n >where' Enter")
    wait_for(lambda: node.read("where") == "node2")
