"""The transcripts of the guide print in a lab what the pages show."""

import contextlib
import re
import shlex
import subprocess

import pytest

from omview.cli.help_pages import pages
from tests.support.adoptkit import may_adopt
from tests.support.lab.cluster import OMVIEW
from tests.support.lab.making import lab_of_three
from tests.support.slurmkit import path_without_slurm
from tests.support.transcript import BASHRC, Terminal, steps

pytestmark = [pytest.mark.criu, pytest.mark.lab, pytest.mark.slow]

OVER_SSH = {"tutorial", "install"}  # in test_first_steps.py
LONG = ("queue", "spread", "saving")  # the reboot comes last, because it takes the engine out of its control group
PAGES = [
    *(page for page in pages("guide") if page not in {*OVER_SSH, *LONG, "moving"}),
    pytest.param("moving", marks=may_adopt),
    *(pytest.param(page, marks=pytest.mark.long) for page in LONG),
]


@pytest.fixture(scope="module")
def lab(shared):
    """The listings of the guide have no room for the jobs of other tests."""
    yield from lab_of_three(shared)


def open_terminal(stack, lab, work):
    shell = f"stty cols 160 rows 50; TERM=dumb exec bash --rcfile {work}/.bashrc"
    return Terminal(stack, lab.words("node1", "script", "-qc", shell, "/dev/null"), work)


def reboot(lab):
    subprocess.run([*OMVIEW, "lab", "off", "--name", lab.name, "node1"], check=True)


def tidy(lab):
    kill_all = "omview jobs | awk 'NR > 1 {print $1}' | xargs -rn1 omview kill -9"
    # A job that has failed is listed until its name is used again.
    forget = "omview jobs | awk '/ ended / {print $2}' | xargs -rI{} omview run --name {} true"
    script = f"omview node all balance off; {kill_all}; omview wait; {forget}"
    subprocess.run(lab.words("node1", "sh", "-c", script), stdin=subprocess.DEVNULL, check=False)


@pytest.mark.parametrize("page", PAGES)
def test_a_page_works_as_typed(lab, page):
    (work := lab.shared / f"guide-{page}").mkdir()
    path = path_without_slurm(lab.shared, lab.on("node1", "printenv", "PATH").stdout.strip())
    (work / ".bashrc").write_text(f"{BASHRC}PATH={shlex.quote(path)}\n")
    with contextlib.ExitStack() as stack:
        stack.callback(tidy, lab)
        terminal = open_terminal(stack, lab, work)
        for command, shown in steps(page):
            if program := re.fullmatch(r"cat (\w+\.py)", command):
                (work / program[1]).write_text(shown)
            if command.endswith("# after a reboot"):
                reboot(lab)
                terminal = open_terminal(stack, lab, work)
            terminal.check(command, shown)
        terminal.process.communicate(b"exit\n")
