"""The command of `on_end` hears of each end of detached work, once."""

import json

import pytest

from omcore.errors import OmError
from omcore.monitor import end_command
from omcore.types import replace
from tests.support.engines.kit import attached, ended, spec
from tests.support.queuekit import GATE, runs, submit
from tests.support.waiting import until

pytestmark = pytest.mark.io


async def telling(engine, root):
    """Restart an engine with a command that stores each record, and return a function that reads them."""
    told = root / "told"
    told.mkdir()
    script = f'cat >{told}.new; mv {told}.new "{told}/$(ls {told} | wc -l) $OMVIEW_NAME $OMVIEW_RESULT"'
    engine.config = replace(engine.config, on_end=f"sh -c '{script}'")
    await engine.again()
    return lambda: {path.name: json.loads(path.read_text()) for path in sorted(told.iterdir())}


async def start(engine, root, name, script):
    return (await engine.client.start(replace(spec("sh", "-c", script, detach=True), name=name, cwd=str(root)))).job


async def test_detached_jobs_and_lists_are_told_once_and_tasks_and_attached_jobs_are_not(ash, root):
    before = await start(ash, root, "before", "true")
    await until(lambda: ash.node.jobs.jobs.homes[before].meta.ended)
    told = await telling(ash, root)
    stream = ash.client.run(spec("true"))
    await attached(stream)
    await ended(stream)
    await start(ash, root, "bad", f"exit 3 # $(touch {root}/read-as-shell)")
    await until(told)
    await submit(ash, root, ["true", "false"])
    await until(lambda: len(told()) == 2)
    await ash.again()
    await start(ash, root, "good", "true")
    await until(lambda: len(told()) == 3)
    assert list(told()) == ["0 bad failed", "1 sweep failed", "2 good done"]
    bad, sweep, _ = told().values()
    assert (bad["status"], bad["reason"], "$(touch" in bad["command"][-1]) == (3, "ended with status 3", True)
    assert sweep["tasks"] == {"total": 2, "done": 1, "failed": 1, "cancelled": 0}
    assert not (root / "read-as-shell").exists()


async def test_a_job_that_a_reboot_has_taken_is_told_afterwards(ash, root):
    told = await telling(ash, root)
    await runs(ash, await start(ash, root, "sim", GATE))
    await ash.reboot()
    await until(told)
    assert list(told()) == ["0 sim lost"]


async def test_a_list_that_is_retried_is_told_again(ash, root):
    told = await telling(ash, root)
    job = await submit(ash, root, ["test -e go"])
    await until(told)
    (root / "go").touch()
    await ash.client.retry(job)
    await until(lambda: len(told()) == 2)
    assert list(told()) == ["0 sweep failed", "1 sweep done"]


@pytest.mark.parametrize(
    ("command", "words"),
    [
        ("no-such-program", "cannot be started: .*no-such-program"),
        ("echo 'open", "cannot be started: No closing quotation"),
        ("sh -c 'echo one >&2; echo no mail >&2; exit 4'", "ended with status 4: no mail$"),
        ("sleep 600", "killed after 0.5 s"),
    ],
)
def test_a_command_that_fails_says_why(command, words, monkeypatch):
    monkeypatch.setattr(end_command, "WITHIN_S", 0.5 if command == "sleep 600" else 30)
    with pytest.raises(OmError, match=words):
        end_command.run(end_command.EndNotice(command, b"{}", {}, for_another_user=False))
