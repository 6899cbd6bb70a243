"""`omview drain` and `undrain`: the plan first, each job as it leaves, and whether the node is safe to reboot."""

from __future__ import annotations

import json

import pytest

from omcore.types import Check, DrainRow, DrainView, Forecast, Leaving, ProcDelta, replace
from omcore.types.balance import DependentJob
from omcore.types.losses import unaccepted
from tests.omview.cli.fake import TWIN_A, WORKER, FakeClient, Omview, proc

MIB = 1 << 20
GOES = DrainRow(WORKER, "worker", 1, 1, Leaving.WAITS, 64 * MIB, 0.2, 0.9)
HELD = DrainRow(TWIN_A, "twin", 2, None, Leaving.STAYS, 9 * MIB, why="twin is locked", hint="omview unlock twin")
BEGUN = DrainView(2, "birch", "drain", (GOES,), running=True, expected_s=0.9)
LEFT = replace(BEGUN, rows=(replace(GOES, state=Leaving.LEFT, total_s=0.7),), running=False)


def test_the_plan_then_each_job_then_safe_to_reboot(client: FakeClient, omview: Omview) -> None:
    client.drained = [
        BEGUN,
        replace(BEGUN, rows=(replace(GOES, state=Leaving.MOVES),)),
        replace(LEFT, running=True),
        LEFT,
    ]
    said = omview("drain", "birch", "--deadline", "5m")
    lines = said.out.splitlines()
    assert lines[1].split() == ["worker", "64M", "ash", "0.2", "s"]
    assert lines[2:] == [
        "1 job to move, about 1 s",
        "moved  worker -> ash  0.7 s",
        "birch is empty and safe to reboot. 1 job moved away; omview undrain birch brings it back.",
    ]
    assert said.code == 0
    assert client.told == [("drain", "2", "drain", 300.0)]


SHELL, IDLE = Check.warning("shell", "It all moves", loss=True), Check.passed("at_prompt", "It waits")
STUCK, PIPED = Check.refusal("device", "It uses a GPU", "Wait."), Check.passed("relayed_pipe", "Its pipe stays")
PORT = Check.warning("tcp_listen", "Its port closes", loss=True)


@pytest.fixture
def runs(client, monkeypatch):
    """Give birch these processes of ours, each as PID, parent, name and checks; return the list of adopted PIDs."""

    def give(*rows):
        checks, adopted = {pid: more for pid, _, _, *more in rows}, []

        async def adoptable(key):
            return tuple(checks[key.pid])

        async def adopt_at(key, to, *, accept):
            assert not unaccepted(checks[key.pid], accept)
            adopted.append(key.pid)

        async def plan_process_at(key):
            return replace(client.planned, source=2, targets=(Forecast(1, True, 0, 0, 0.1, 0, 2, ""),), checks=())

        procs = (replace(proc(2, pid, 0.0, name), ppid=ppid, tty="pts/1") for pid, ppid, name, *_ in rows)
        client.drained, client.deltas = [BEGUN, LEFT], [ProcDelta((2,), tuple(procs))]
        client.adoptable, client.adopt_at, client.plan_process_at = adoptable, adopt_at, plan_process_at
        return adopted

    monkeypatch.setattr("omview.own_programs.user_name", lambda _: "ana")
    return give


TMUX = 10, 1, "tmux: server"


@pytest.mark.parametrize(
    ("rows", "taken", "staying"),
    [
        ([TMUX, (11, 10, "bash", SHELL, IDLE)], [], []),
        ([(11, 1, "bash", SHELL), (12, 11, "tmux: client")], [], []),
        ([TMUX, (11, 10, "bash", SHELL)], [11], []),
        ([TMUX, (11, 10, "bash", SHELL), (12, 11, "sim", PIPED), (13, 11, "tee", PIPED)], [11], []),
        ([(11, 1, "bash", SHELL, IDLE), (12, 11, "sim")], [11], []),
        ([(11, 1, "bash", SHELL), (12, 11, "zsh", SHELL), (13, 12, "sim")], [11], []),
        ([(11, 1, "bash", STUCK, SHELL), (12, 11, "sim", PIPED), (13, 11, "tee", PIPED)], [], [11, 12, 13]),
        ([(11, 1, "bash", STUCK, SHELL, IDLE), (12, 11, "sim"), (13, 11, "train", STUCK)], [12], [13]),
        ([(11, 1, "sh", STUCK), (12, 11, "train", STUCK)], [], [11]),
        ([(11, 1, "bash", SHELL, PORT), (12, 11, "server", PORT)], [], [11, 12]),
    ],
)
def test_a_drain_takes_the_topmost_process_that_has_work_and_can_move(runs, omview, rows, taken, staying):
    adopted = runs(*rows)
    for dry_run in (["--dry-run"], []):
        assert not adopted
        said = omview("drain", "birch", "--adopt", "--strict", "--json", *dry_run)
        found = json.loads(said.out)
        assert (found["adopted"], found["unmovable"], said.code) == (taken, staying, int(bool(staying)))
        assert all(one["why"] for one in found["staying"])
    assert adopted == taken


def test_with_yes_a_shell_is_taken_in_spite_of_a_loss(runs, omview):
    adopted = runs((11, 1, "bash", SHELL, PORT), (12, 11, "server", PORT))
    assert "  bash 11 stays: Its port closes. To accept that" in omview("drain", "birch", "--adopt").out
    assert ("safe to reboot" in omview("drain", "birch", "--adopt", "--yes").out, adopted) == (True, [11])


def test_a_program_that_begins_during_the_drain_keeps_the_node_from_being_called_safe(
    client, omview, runs, monkeypatch
):
    drain_node = client.drain_node

    def while_somebody_types(*words, **options):
        runs((11, 1, "sim"))
        return drain_node(*words, **options)

    runs()
    monkeypatch.setattr(client, "drain_node", while_somebody_types)
    said = omview("drain", "birch", "--adopt", "--strict")
    assert (said.code, "safe to reboot" in said.out, "(sim 11)" in said.out) == (1, False, True)


def test_a_job_that_needs_a_process_of_the_node_keeps_it_from_being_called_safe(client, omview):
    client.drained = [BEGUN, replace(LEFT, dependent=(DependentJob(WORKER, "worker", "bash 7 waits for it there"),))]
    said = omview("drain", "birch", "--strict")
    assert (said.code, "safe to reboot" in said.out) == (1, False)
    assert said.out.splitlines()[-1] == "The job worker still depends on birch: bash 7 waits for it there."


@pytest.mark.parametrize(
    ("row", "safe"), [(("train", STUCK), False), (("bash", SHELL, IDLE), True), (("tmux: server",), True)]
)
def test_with_strict_the_status_agrees_with_the_words(client, omview, runs, row, safe) -> None:
    runs((77, 1, *row))
    said = omview("drain", "birch", "--strict")
    assert (said.code == 0, "safe to reboot" in said.out, "would end 1 program" not in said.out) == (safe,) * 3
    assert omview("drain", "birch").code == 0
    client.deltas = [ProcDelta((), missing=(2,))]
    assert omview("drain", "birch", "--strict").code != 0
    assert "safe to reboot" not in omview("drain", "birch").out


def test_what_stays_is_named_with_its_reason_and_the_exit_status_says_so(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(BEGUN, rows=(GOES, HELD)), replace(LEFT, rows=(*LEFT.rows, HELD), late=True)]
    said = omview("drain", "birch")
    assert said.code == 1
    assert said.err == "omview: twin stays: twin is locked (omview unlock twin)\n"
    assert said.out.splitlines()[-1] == "birch is not done: 1 job stays, the deadline passed"


def test_a_job_that_is_not_seen_running_elsewhere_keeps_a_node_from_being_called_safe(
    client: FakeClient, omview: Omview
) -> None:
    client.drained = [BEGUN, replace(LEFT, rows=(replace(LEFT.rows[0], unseen="it stands still on ash"),))]
    said = omview("drain", "birch")
    assert said.code == 1
    assert said.err == "omview: worker left, but it stands still on ash\n"
    assert said.out.splitlines()[-1].startswith("birch is empty, but not all")


def test_a_dry_run_asks_for_the_plan_only(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(BEGUN, rows=(GOES, HELD), running=False, away=2)]
    said = omview("drain", "birch", "--dry-run")
    assert (said.code, client.told) == (1, [("drain", "2", "plan", 0.0)])
    lines = said.out.splitlines()
    assert lines[-2] == "birch would not be empty: 1 job would stay"
    assert lines[-1].startswith("2 jobs of birch on other nodes keep running while it is off.")


def test_json_has_the_promised_fields(client: FakeClient, omview: Omview) -> None:
    client.drained = [BEGUN, LEFT]
    found = json.loads(omview("drain", "birch", "--json").out)
    assert " ".join(found) == (
        "node what empty late expected_s away pausing daemons jobs programs adopted staying dependent suspended resumed"
    )
    assert " ".join(found["jobs"][0]) == "job name home to state rss_bytes freeze_s total_s why hint unseen losses"
    assert (found["empty"], found["jobs"][0]["to"], found["jobs"][0]["state"]) == (True, "ash", "left")


def test_undrain_says_what_came_back(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(LEFT, what="undrain")]
    said = omview("undrain", "birch")
    assert said.out.splitlines()[-1] == "birch accepts jobs again; 1 job came back."
    assert client.told == [("drain", "2", "undrain", 0.0)]


def test_what_became_of_the_jobs_when_the_machine_went_down(client: FakeClient, omview: Omview) -> None:
    ended = replace(HELD, state=Leaving.ENDED)
    client.drained = [replace(LEFT, what="shutdown", rows=(*LEFT.rows, ended))]
    said = omview("drain", "birch", "--last")
    assert said.out.splitlines() == [
        "moved  worker -> ash",
        "ended  twin: it could not leave: twin is locked (omview unlock twin)",
    ]
    assert (said.code, client.told) == (0, [("drain", "2", "look", 0.0)])
    assert omview("drain", "birch", "--last", "--dry-run").code == 2


@pytest.mark.parametrize("word", ["soon", "-5", "0", "9d", "5 x", "nan"])
def test_a_deadline_that_is_none_is_refused(client: FakeClient, omview: Omview, word: str) -> None:
    said = omview("drain", "birch", f"--deadline={word}")
    assert (said.code, client.told) == (2, [])
    assert "from 1 s to 7 d" in said.err


def test_a_dry_run_names_what_it_would_suspend_and_suspends_nothing(client: FakeClient, omview: Omview) -> None:
    client.drained = [replace(BEGUN, rows=(GOES, HELD), running=False)]
    said = omview("drain", "birch", "--suspend", "--dry-run")
    assert said.out.splitlines()[-1] == "--suspend would then try to suspend: twin"
    assert client.told == [("drain", "2", "plan", 0.0)]


def test_an_undrain_does_not_call_a_suspended_job_ended(client: FakeClient, omview: Omview) -> None:
    jobs = tuple(replace(job, suspended="by hand") if job.id == WORKER else job for job in client.view.jobs)
    client.view = replace(client.view, jobs=jobs)
    client.drained = [replace(LEFT, what="undrain", rows=(replace(GOES, dest=None, state=Leaving.ENDED),))]
    assert omview("undrain", "birch").out == "birch accepts jobs again; 0 jobs came back.\n"
