"""What an adopted script leaves running goes on, and its shell does not wait for that."""

import pytest

from tests.support.adoptkit import CAN_ADOPT, adopted
from tests.support.engines.kit import pair
from tests.support.waiting import until

pytestmark = [pytest.mark.io, pytest.mark.shares_engines, *CAN_ADOPT]

SCRIPT = """
nohup sh -c 'until [ -e later ]; do sleep 0.1; done; echo late; touch result' {output} </dev/null &
echo rea''dy $$
until [ -e go ]; do sleep 0.1; done
echo last words
exit 7
"""


async def test_it_outlives_the_script(root, ash, birch, shell):
    await pair(ash, birch)
    (root / "run.sh").write_text(SCRIPT.format(output=">/dev/null 2>&1"))
    await adopted(ash, await shell.run("bash run.sh"), "birch")
    (home,) = ash.node.jobs.homes.values()
    (root / "go").touch()
    await shell.see("last words")
    await shell.ends_with("7")
    assert home.end is None
    (root / "later").touch()
    await until(home.ended.is_set)
    assert (root / "result").exists()
    assert (home.status, home.end.killed) == (7, "")


async def test_its_output_still_reaches_a_pipe(root, ash, birch, shell):
    await pair(ash, birch)
    (root / "run.sh").write_text(SCRIPT.format(output="2>/dev/null"))
    await adopted(ash, await shell.run("bash run.sh | cat"), "birch")
    (home,) = ash.node.jobs.homes.values()
    (root / "go").touch()
    await until(lambda: birch.node.jobs.copies[home.id].pod.awaited)
    (root / "later").touch()
    await shell.see(r"last words\s+late")
    await shell.ends_with("7 0")


async def test_it_can_be_killed_as_a_job(root, ash, birch, shell):
    await pair(ash, birch)
    (root / "run.sh").write_text(SCRIPT.format(output=">/dev/null 2>&1"))
    await adopted(ash, await shell.run("bash run.sh"), "home")
    (home,) = ash.node.jobs.homes.values()
    (root / "go").touch()
    await shell.ends_with("7")
    await ash.client.signal(home.id, 15)
    await until(home.ended.is_set)
    assert not (root / "result").exists()
