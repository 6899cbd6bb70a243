"""A shell below `omview shell` behaves as it does without.  `tests/kernels` adopts its programs under Yama."""

import os
import re
import shutil
import signal
import subprocess
import sys

import pytest

from omcore.adoption.yama import grants, permission, start_up
from omcore.host.linux import procfs
from tests.support.lab.cluster import Screen
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.io, pytest.mark.slow]
AT_SCOPE_1 = f"""#!{sys.executable}
import os
from omcore.host.linux.kernel import yama
from omview.__main__ import main
yama.scope = os.geteuid = lambda: 1
main()
"""


@pytest.fixture(params=["bash", "zsh"])
def login(request, work):
    """The command of a login shell whose start-up file has the line."""
    if not shutil.which(request.param):
        pytest.skip(f"no {request.param}")
    (omview := work / "it's omview").write_text(AT_SCOPE_1)
    omview.chmod(0o755)
    for name in (".bash_profile", ".zshrc"):
        (work / name).write_text(f"export READ=x$READ\n{start_up.line(str(omview))}\nPS1='prompt> '\n")
    return ["env", "HISTFILE=", f"HOME={work}", f"ZDOTDIR={work}", request.param, "-l"]


@pytest.fixture
def screen(login, work):
    yield (made := Screen(login, cwd=work))
    made.close()


def value(screen, word, first=""):
    screen.wait("prompt> ")
    screen.type(f"{first}printf '<%s>' {word}\n")
    return re.search(r"<(\w+)>", screen.wait(r"<\w+>"))[1]


def sleeper(screen, words=""):
    pid = int(value(screen, "$!", f"{words} sleep 100 & "))
    wait_for(lambda: procfs.stat(pid).name == "sleep")
    return pid


def test_the_ancestor_has_the_libraries_to_answer(screen):
    with permission.await_turn(sleeper(screen)) as line:
        assert line.getpeername()


def test_job_control_privileges_and_the_status_are_as_usual(screen):
    assert value(screen, "$READ") == "x"
    assert permission.ancestor_of(pid := sleeper(screen))
    status = procfs.status(pid)
    assert (status["NoNewPrivs"], int(status["SigBlk"], 16), int(status["SigIgn"], 16) & 1 << 12) == ("0", 0, 0)
    for key, state in (("\x1a", "T"), ("\x03", "X")):
        screen.wait("prompt> ")
        screen.type("fg\n")
        wait_for(lambda: procfs.stat(pid).field(8) == pid and procfs.state(pid) == "S")
        screen.type(key)
        wait_for(lambda state=state: procfs.state(pid) == state)
    screen.type("exit 7\n")
    assert screen.status() == 7


def test_only_nohup_outlives_a_hangup_and_the_ancestor_ends_with_it(screen):
    plain, lasting = sleeper(screen), sleeper(screen, "nohup")
    ancestor = permission.ancestor_of(lasting)
    os.kill(screen.pid, signal.SIGHUP)
    screen.status()
    wait_for(lambda: procfs.children(ancestor) == [lasting])
    assert procfs.state(plain) == "X"
    os.kill(lasting, signal.SIGKILL)
    wait_for(lambda: procfs.state(ancestor) in "ZX")


def test_the_shell_outlives_its_ancestor(screen):
    assert (ancestor := permission.ancestor_of(int(value(screen, "$$"))))
    os.kill(ancestor, signal.SIGKILL)
    assert value(screen, "$((6 * 7))") == "42"


@pytest.mark.parametrize("program", [None, "#!/no/python", f"#!{sys.executable}\nimport absent"])
def test_the_user_can_log_in_without_a_working_omview(login, work, program, request):
    (work / "it's omview").write_text(program) if program else (work / "it's omview").unlink()
    screen = request.getfixturevalue("screen")
    assert int(value(screen, "$$")) == screen.pid


def test_a_shell_for_one_command_is_left_alone(login):
    assert subprocess.check_output([*login, "-c", "echo $PPID"]).split()[-1] == b"%d" % os.getpid()


def test_a_process_that_cannot_stop_for_the_ancestor_is_not_left_traced(work):
    os.mkfifo(work / "gate")
    code = "import os; os.posix_spawn('/bin/true', ['true'], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, 'gate', 0, 0)])"
    program = subprocess.Popen([sys.executable, "-c", code], cwd=work)
    wait_for(lambda: procfs.children(program.pid))
    granted = grants._name_tracer(procfs.stat(program.pid), 0)
    (work / "gate").write_text("")
    assert (granted, program.wait(30)) == (False, 0)
