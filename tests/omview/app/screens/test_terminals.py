"""Screen 5 offers to move each shell of a session, and says how to get a closed terminal back."""

from omcore.types import Check, ProcKey, SessionProc, replace
from omview.model.terminals import shells_of, ways_back, without_terminal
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


def test_a_busy_pane_is_offered_before_an_idle_one():
    found = shells_of(with_panes(demo.DemoClient()), None)
    assert [shell.key.pid for shell, _ in found] == [14, 13]


def test_shells_that_have_lost_their_terminals_are_told_apart_by_their_directories():
    sim, paper = (replace(STILL.jobs[0], name=name, cwd=cwd) for name, cwd in (("bash", "/sim"), ("bash-2", "/paper")))
    said = [line.partition(" has lost")[0] for line in ways_back(STILL, [paper, sim])]
    assert said == ["bash (from /sim)", "bash-2 (from /paper)"]
    assert ways_back(STILL, [sim])[0].startswith("bash has lost")


def test_a_shell_whose_output_is_redirected_has_lost_its_terminal_too():
    jobs = [replace(STILL.jobs[0], adopted_pid=7, attached=False, stdio=one) for one in ("mixed", "pipes")]
    assert without_terminal(replace(STILL, jobs=tuple(jobs))) == jobs[:1]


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
