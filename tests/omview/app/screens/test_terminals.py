"""Screen 5 offers to move each shell of a session, and says how to get a closed terminal back."""

from omcore.types import Check, ProcKey, SessionProc, replace
from omview.model.terminals import shells_of
from tests.support import demo
from tests.support.appkit import STILL, running, shows, text, until


def proc(pid, depth, command, **more):
    return SessionProc(ProcKey(1, pid, pid), depth, command, front=False, **more)


PANES = (
    proc(10, 0, "-bash"),
    proc(11, 1, "tmux attach"),
    proc(12, 2, "tmux: server"),
    proc(13, 3, "-zsh"),
    proc(14, 3, "/usr/bin/fish"),
    proc(15, 4, "bash run.sh", program=True, cpu_percent=99.0),
    proc(16, 5, "sh -c sim"),
)


def with_panes(client):
    session = replace(client.people.sessions[0], procs=PANES)
    client.people = replace(client.people, sessions=(session,))
    return session


def test_the_shells_of_panes_are_offered_but_no_script_and_not_the_login_around_them():
    found = shells_of(with_panes(demo.DemoClient()), PANES[5])
    assert [(shell.key.pid, runs) for shell, runs in found] == [(14, "bash"), (13, "")]


async def test_s_leads_from_the_busiest_program_to_each_shell_and_nothing_moves_before_a_yes():
    client = demo.DemoClient(STILL)
    with_panes(client)
    client.process_checks = (Check.warning("shell", "The shell moves with all that runs in it", loss=True),)
    async with running(client, "5") as (app, pilot):
        await shows(app, pilot, "1 session")
        await pilot.press("m")
        await shows(app, pilot, "s move the shell fish 14 with all that runs in it (bash)")
        await pilot.press("s")
        await shows(app, pilot, "s move the shell zsh 13")
        await pilot.press("s")
        await shows(app, pilot, "s move only bash 15")
        await shows(app, pilot, "The shell moves with all that runs in it")
        assert not [call for call in client.calls if call[0] == "adopt"]
        await pilot.press("y")
        await until(pilot, lambda: ("adopt", 13) in [call[:2] for call in client.calls])


async def test_a_job_whose_terminal_has_closed_is_named_even_if_nobody_is_logged_in():
    first, second = (replace(job, adopted_pid=7, stdio="pty") for job in STILL.jobs[:2])
    jobs = replace(first, name="bash", home=2, attached=False), replace(second, attached=True)
    client = demo.DemoClient(replace(STILL, jobs=jobs))
    client.people = replace(client.people, sessions=())
    async with running(client, "5") as (app, pilot):
        await shows(app, pilot, "bash has lost its terminal. To get it back, on birch: omview attach bash")
        assert text(app).count("lost its terminal") == 1
