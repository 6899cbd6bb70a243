"""All that goes over ssh, with each common login shell on the other side, and with a released omview there."""

import os
import random
import shlex
import shutil
import subprocess

import pytest

from omcore.client import connect
from omcore.common import ssh
from omcore.common.paths import find_paths
from omcore.errors import UsageError
from omview.cli import remove
from tests.released.unpack import FIRST, LATEST, unpack
from tests.support.addkit import MARKS, OMVIEW, admit, begin

pytestmark = [pytest.mark.io, *MARKS]

SHELLS = ("bash", "zsh", "tcsh", "fish")
WORDS = (
    *("it's $HOME `id` $(id)", "a!b !!", "x\\\\y\\", "\\'", 'one\necho "THIS RAN"\nthree\n\n'),
    *("", "%s %d 100%", "~ * {a,b} ; # &", "\\047", "Grüße\t→", "-n"),
)


@pytest.fixture(params=SHELLS)
def shell(request):
    return shutil.which(request.param) or pytest.skip(f"no {request.param}: make test-rest")


@pytest.fixture
def logs_in(there, shell):
    """The other machine, where sshd gives each command to this shell."""
    keys = there.place / "authorized"
    keys.write_text(f'command="exec {shell} -c \\"$SSH_ORIGINAL_COMMAND\\"" {keys.read_text()}')
    (there.place / "data/omview").mkdir(parents=True)
    (there.place / "data/omview/criu").symlink_to(find_paths().criu)
    (there.place / "tools/omview").symlink_to(OMVIEW)
    return there


def omview(*words):
    done = subprocess.run([OMVIEW, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout


def arrive_unchanged():
    return omview("--host", "cedar", "run", "--", "printf", "<%s>", *WORDS) == "".join(f"<{word}>" for word in WORDS)


@pytest.mark.parametrize("locale", ["C", "C.UTF-8"])
def test_every_byte_of_an_argument_arrives(shell, locale, tmp_path):
    chance = random.Random(98)
    words = [*map(os.fsencode, WORDS), bytes(range(1, 256))]
    words += [bytes(chance.choices(b"'\"\\!$`%\n 07a\x81\xff", k=chance.randrange(12))) for _ in range(300)]
    line = ssh.remote_command("printf", "%s\\0", *map(os.fsdecode, words))
    env = {"HOME": str(tmp_path), "PATH": os.defpath, "LC_ALL": locale}
    assert subprocess.check_output([shell, "-c", line], env=env).split(b"\0")[:-1] == words


def test_a_plain_command_stays_readable_for_forced_commands_and_logs():
    assert ssh.remote_command("omview", "stdio").endswith("; exec omview stdio'")


def test_a_command_that_no_kernel_takes_is_refused():
    with pytest.raises(UsageError, match="too long for ssh"):
        ssh.become("cedar", ssh.remote_command("omview", "run", "!" * 40_000), terminal=False)


@pytest.mark.long
def test_host_and_agentless(logs_in):
    assert "up" in omview("--agentless", "cedar", "nodes").splitlines()[1]
    begin(logs_in)
    assert "cedar" in omview("--host", "cedar", "nodes")
    assert arrive_unchanged()


@pytest.mark.long
async def test_add_and_remove(mine, logs_in, monkeypatch):
    monkeypatch.setattr(remove, "connect", lambda: connect(mine.places.socket))
    odd = logs_in.place / "it's! \\\\ here/omview"
    odd.parent.mkdir()
    odd.symlink_to(OMVIEW)
    assert await admit(program=None) == "cedar: it is now node 2 of this cluster."
    assert "it has left" in await remove._remove("cedar", False, True, str(odd))
    assert await admit(program=str(odd)) == "cedar: it is now node 3 of this cluster."


@pytest.mark.long
@pytest.mark.parametrize(
    ("shell", "release"), [("tcsh", FIRST), ("tcsh", LATEST), ("fish", LATEST)], indirect=["shell"]
)
def test_a_released_omview_there_gets_the_same_words(logs_in, release):
    words = unpack(release, logs_in.place / "released") or pytest.skip("it takes the history of git")
    program = logs_in.place / "tools/omview"
    program.unlink()
    program.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
    program.chmod(0o755)
    assert arrive_unchanged()
    assert "cedar" in omview("--host", "cedar", "nodes")
