"""A process whose children come and go, or that opens and closes files, is not taken for one that has ended."""

import subprocess

import pytest

from omcore.preflight.survey import look_at

pytestmark = pytest.mark.io


@pytest.mark.parametrize("turn", ["/bin/true", "exec 3</etc/passwd; exec 3<&-"])
@pytest.mark.parametrize(("part", "times"), [(False, 500), (True, 100)])
def test_it_is_alive_and_readable_at_every_look(turn, part, times):
    null = subprocess.DEVNULL
    words = ["sh", "-c", f"echo; exec >/dev/null; while :; do {turn}; done"]
    with subprocess.Popen(words, stdin=null, stdout=subprocess.PIPE, stderr=null) as shell:
        try:
            shell.stdout.read()
            looks = [look_at(shell.pid, part=part) for _ in range(times)]
        finally:
            shell.kill()
    assert {(look.alive, look.unreadable) for look in looks} == {(True, False)}
    assert not look_at(shell.pid).alive
