"""The Jobs screen, and what the rest of the app makes of lists and waiting jobs."""

import signal

import pytest

from omcore.errors import UsageError
from omcore.handoff.home_end import GIVEN_UP
from omcore.handoff.outcome import EndRecord, outcome_of
from omcore.handoff.records import End, How
from omcore.jobs.home.exit_messages import farewell, kind_of_end
from omcore.language.query import parse
from omcore.types import SAVED_STATUS, Gauges, JobState, NodeSettings, QueueView, Resources, replace
from omview import commands
from omview.commands import Situation
from omview.keymap import in_force
from omview.model import cluster, job_rows
from omview.model.job_order import ordered
from omview.model.move_log import asked_by
from omview.saved_layouts import SavedLayouts
from tests.support import demo
from tests.support.appkit import asked, running, shows, text, until
from tests.support.demo import SWEEP, WAITING

VIEW = demo.with_queue()
NAMED = {job.name: job for job in VIEW.jobs}


def names(*how):
    return " ".join(job.name for job in ordered(*how))


def test_failures_come_first_tasks_follow_their_list_and_ended_jobs_come_last():
    assert names(VIEW) == "tests sweep sweep.99 sweep.217 ffmpeg povray nap render assemble resize"


def test_ended_jobs_are_in_the_order_of_their_ends_and_old_or_dismissed_failures_are_among_them():
    def ended(number, name, status, ago_s):
        job = replace(NAMED["tests"], id=demo.job_id(number), name=name, status=status)
        return replace(job, ended_at=demo.NOW - ago_s, age_s=1000.0 * number)

    seen = ended(1, "seen", 1, 30)
    rest = ended(2, "old", 1, 4e5), ended(3, "good", 0, 60), ended(4, "last", 0, 10), ended(5, "shot", -9, 900)
    view = demo.view(jobs=(seen, *rest, ended(6, "bad", 2, 600)))
    assert names(view, "state", demo.NOW, {job_rows.failure_key(seen)}) == "bad shot last seen good old"
    assert names(view, "age", demo.NOW) == "last seen good bad shot old"


def test_screen_1_does_not_count_a_lost_job_as_present():
    view = demo.view(jobs=(NAMED["ffmpeg"], replace(NAMED["povray"], state=JobState.LOST)))
    assert (cluster.sums(view).jobs, job_rows.counts(view)) == (1, [("running", 1), ("lost", 1)])


def test_status_137_is_explained():
    said = job_rows.explanation(replace(NAMED["tests"], status=137, note=""))
    assert "a shell says that SIGKILL has ended its command" in said
    assert "when memory runs out" in said


async def test_a_dismissed_failure_goes_to_the_ended_jobs_and_stays_there(tmp_path):
    async with running(demo.DemoClient(VIEW), "8", memory=SavedLayouts(tmp_path / "face.json")) as (app, pilot):
        assert app.screen.job_at_cursor().name == "tests"
        await pilot.press("X")
        assert app.screen.job_at_cursor().name == "sweep"
    async with running(demo.DemoClient(VIEW), "8", memory=SavedLayouts.read(tmp_path / "face.json")) as (app, pilot):
        assert app.screen.job_at_cursor().name == "sweep"


async def test_o_sorts_by_the_next_column_and_the_cursor_stays_on_its_job():
    async with running(demo.DemoClient(VIEW), "8", "o", "o") as (app, pilot):
        await shows(app, pilot, "name▾")
        assert text(app).index("assemble") < text(app).index("ffmpeg") < text(app).index("sweep")
        assert app.screen.job_at_cursor().name == "tests"


async def test_enter_describes_a_job():
    job = replace(NAMED["tests"], output="/data/tests.log", request=Resources(2, 1 << 30), cpu_s=90.0)
    async with running(demo.DemoClient(demo.view(jobs=(job,))), "8", "enter", size=(80, 24)) as (app, pilot):
        await shows(app, pilot, "output     /data/tests.log")
        assert "request    2 cores and 1 GiB" in text(app)


async def test_a_new_job_takes_a_name_cores_and_memory_and_shows_its_directory(monkeypatch):
    monkeypatch.chdir("/usr/lib")
    client = demo.DemoClient(demo.view(nodes=(demo.node(1),)))
    async with running(client, "R", "w", "ctrl+t", *"fit", "enter", "ctrl+r", *"4 8x", "enter") as (app, pilot):
        await shows(app, pilot, "8x is no number of cores, and no size")
        await pilot.press("backspace", "G", "enter")
        await shows(app, pilot, "queued: when 4 cores and 8 GiB are free")
        assert "directory  /usr/lib" in text(app)
        await pilot.press("enter")
        await until(pilot, lambda: client.specs)
        assert (client.specs[0].name, client.specs[0].queue) == ("fit", Resources(4, 8 << 30))


def test_a_task_is_listed_even_if_its_list_is_unknown():
    assert ordered(demo.view(jobs=(NAMED["sweep.99"],))) == [NAMED["sweep.99"]]


def test_a_list_counts_as_its_tasks():
    counts = dict(job_rows.counts(VIEW))
    assert (counts["running"], counts["waiting"]) == (4, 284)
    assert cluster.sums(VIEW).jobs == 6
    assert [job.name for job in cluster.jobs_on(VIEW, 1)] == ["ffmpeg", "nap"]


def test_a_cancelled_job_has_not_failed():
    job = replace(WAITING, state=JobState.ENDED, status=-15, queue=QueueView(False, cancelled=1))
    assert job_rows.state_of(job) == "cancelled"


@pytest.mark.parametrize(
    ("end", "state", "words"),
    [
        (End(How.EXITED, 0), "ended", "It ended with status 0."),
        (End(How.EXITED, SAVED_STATUS), "failed", "It ended with status 75."),
        (End(How.EXITED, SAVED_STATUS, text="saved in /a.om", cause="saved"), "saved", "It was saved in /a.om."),
        (End(How.KILLED, -9), "killed", "It ended with SIGKILL; the kernel sends"),
        (End(How.KILLED, -11), "failed", "It ended with SIGSEGV."),
        (End(How.DROPPED, text=GIVEN_UP), "cancelled", f"{GIVEN_UP}."),
        (End(How.SUPERSEDED), "ended", "birch has taken it over"),
    ],
)
def test_each_kind_of_end_is_named(end, state, words):
    outcome = outcome_of(EndRecord(end=end, runner="birch"))
    job = replace(NAMED["tests"], status=outcome.status, note=farewell(end, outcome))
    job = replace(job, end=kind_of_end(end, outcome))
    assert job_rows.state_of(replace(job, note="")) == state  # as other users see it
    assert job_rows.counts(demo.view(jobs=(job,))) == [(state, 1)]
    assert job_rows.explanation(job).startswith(words)


async def test_a_superscript_digit_chooses_no_signal():
    async with running(demo.DemoClient(VIEW), "8", "down", "K", "²") as (app, pilot):
        await shows(app, pilot, "Yes, send SIGTERM")


@pytest.mark.parametrize(
    ("typed", "names"),
    [("state=waiting", "assemble"), ("list !ended", "sweep"), ("fail", "tests"), ("task node=birch", "sweep.217")],
)
def test_the_filter_knows_states_lists_and_tasks(typed, names):
    test = parse(typed, job_rows.JOBS)
    assert [job.name for job in VIEW.jobs if test(job_rows.as_seen(job, {2: "birch"}))] == names.split()


@pytest.mark.parametrize(
    ("name", "keys"),
    [
        ("sweep", "LKwr"),
        ("assemble", "Kw"),
        ("resize", "L"),
        ("tests", "Ly"),
        ("nap", "LAKwyZ"),
        ("sweep.99", "mLAhlzKwyZ"),
    ],
)
def test_only_keys_that_can_work_are_offered(name, keys):
    now = Situation("jobs", nodes=4, job=NAMED[name], rows=1)
    able = [one for one in commands.of_screen("jobs") if one.group == "job" and not commands.why_not(one, now)]
    assert {one.keys[0] for one in able} == {*keys, "enter", "i"}


def test_the_new_keys_yield_to_the_users_own():
    assert in_force({"app.pause": "8", "job.lock": "r"}, False)[1] == ""


@pytest.mark.parametrize(("by", "words"), [("queue", "make room"), ("owner", "came back"), ("suspension", "suspended")])
def test_moves_of_the_queue_are_explained(by, words):
    assert words in asked_by(replace(demo.MOVES[1], by=by))


@pytest.mark.parametrize("size", [(80, 24), (200, 55)])
async def test_a_list_shows_its_progress_and_failed_tasks(size):
    async with running(demo.DemoClient(VIEW), "8", "down", size=size) as (app, pilot):
        await shows(app, pilot, "2 × ValueError: matrix is singular  tasks 7, 21")
        assert "1 × ended by SIGKILL  task 14" in text(app)
        for words in ("1 Cluster", "8 Jobs", "212/500 done", "25 min left", "atlas lacks 1 core", "2 cores and 4 GiB"):
            assert words in text(app)


async def test_arrows_select_a_task_whose_output_can_be_read_after_its_end():
    async with running(demo.DemoClient(VIEW), "8", "down") as (app, pilot):
        await shows(app, pilot, "task 216  running")
        await pilot.press("enter")
        await shows(app, pilot, "task 7  status 2  birch")
        await pilot.press("enter")
        await shows(app, pilot, "task 14  SIGKILL  birch")
        await pilot.press("left")
        await shows(app, pilot, "task 13  done")
        await pilot.press("L")
        await shows(app, pilot, "Output of sweep.13  ended")


async def test_only_the_first_failed_tasks_are_read_and_not_for_each_picture():
    client = demo.DemoClient(demo.view(jobs=(replace(SWEEP, queue=QueueView(True, 1, failed=900_000)),)))
    async with running(client, "8") as (app, pilot):
        await shows(app, pilot, "task 7")
        await pilot.press("down", "up")
        assert sum(call[:2] == ("task", "failed") for call in client.calls) == 250
        assert sum(call[:2] == ("task", None) for call in client.calls) <= 1000
        assert "First 250 failures" in text(app)


async def test_each_task_has_a_cell_that_follows_its_state():
    client = demo.DemoClient(demo.view(jobs=(replace(SWEEP, queue=QueueView(True, 2, 1, 19, 3)),)))
    async with running(client, "8") as (app, pilot):
        await shows(app, pilot, " ".join("■■■■■■×" * 3 + "■►··"))
        assert "Failures  2 on birch  1 on cedar" in text(app)
        app.clock = lambda: demo.NOW + 1
        client.push(demo.view(jobs=(replace(SWEEP, queue=QueueView(True, 0, 2, 20, 3)),)))
        await shows(app, pilot, " ".join("×■■►►"))


@pytest.mark.parametrize("ended", [0, 69, 70, 215, 499])
@pytest.mark.parametrize("rows", [1, 2, 5])
def test_a_part_of_a_list_includes_the_next_task(ended, rows):
    assert 0 <= ended - job_rows.first_shown(ended, 500, 70 * rows, 70) < 70 * rows


async def test_reserved_cores_and_live_output_are_beside_the_details():
    node = replace(demo.node(1), gauges=Gauges(reserved=Resources(6)))
    client = demo.DemoClient(replace(VIEW, nodes=(node,)))
    async with running(client, "8", "down") as (app, pilot):
        await shows(app, pilot, "Output of sweep.216")
        assert "─     6 of 8" in text(app)
        client.printed += b"\x1b[31m[bold]later\n"
        await shows(app, pilot, " [bold]later")


async def test_a_new_job_can_be_queued():
    node = demo.node(1)
    client = demo.DemoClient(demo.view(nodes=(node,)))
    async with running(client, "R", "w", "tab", "down", "enter") as (app, pilot):
        await shows(app, pilot, "w is queued.")
        assert (client.specs[0].queue, client.specs[0].on) == (Resources(cores=1), "1")


async def test_the_details_say_why_tasks_cannot_be_read():
    client = demo.DemoClient(VIEW)
    client.refuse = UsageError("It belongs to ana.")
    async with running(client, "8", "down") as (app, pilot):
        await shows(app, pilot, "It belongs to ana.")


async def test_retry_asks_first():
    client = demo.DemoClient(VIEW)
    async with running(client, "8", "down", "r", "enter", "r") as (app, pilot):
        await shows(app, pilot, "Run 3 tasks of sweep again?")
        assert ("retry", SWEEP.id) not in client.calls
        await pilot.press("y")
        assert await asked(client, pilot, "retry") == ("retry", SWEEP.id)


async def test_the_dialogs_of_a_list_offer_what_the_queue_takes():
    client = demo.DemoClient(VIEW)
    async with running(client, "8", "down", "K") as (app, pilot):
        await shows(app, pilot, "cancels 283 waiting tasks")
        await pilot.press("4", "9", "y")
        assert await asked(client, pilot, "signal") == ("signal", SWEEP.id, signal.SIGKILL)
        await pilot.press("w", "space", "down", "space", "y")
        assert await asked(client, pilot, "set_job") == ("set_job", SWEEP.id, ("only", "atlas", "priority", "1"))


async def test_the_cursor_stays_on_its_job_among_thousands():
    client = demo.DemoClient(VIEW)
    many = [replace(NAMED["sweep.99"], id=demo.job_id(10**6 + n), name=f"sweep.{n}") for n in range(4000)]
    async with running(client, "8", *["down"] * 4) as (app, pilot):
        client.push(replace(VIEW, jobs=(*many, *VIEW.jobs)))
        await shows(app, pilot, "4004 running")
        await pilot.press("l")
        assert await asked(client, pilot, "lock") == ("lock", NAMED["ffmpeg"].id, True)
        await pilot.press("slash", *"qq", "enter")
        await shows(app, pilot, "Nothing matches qq")
        client.push(replace(VIEW, jobs=()))
        await shows(app, pilot, "There are no jobs.")


async def test_quitting_asks_if_it_stops_the_queue():
    async with running(demo.DemoClient(replace(VIEW, engine="embedded")), "q") as (app, pilot):
        await shows(app, pilot, "Quitting stops the queue: assemble, sweep.")


@pytest.mark.parametrize("view", [VIEW, replace(VIEW, engine="embedded", number=2)])
async def test_quitting_does_not_ask_if_another_process_has_the_queue(view):
    async with running(demo.DemoClient(view)) as (app, pilot):
        await pilot.press("q")
        await until(pilot, lambda: app.return_value == 0)


async def test_a_node_shows_what_is_reserved_and_when_it_is_lent():
    info = replace(demo.node(1).info, settings=NodeSettings(lend="20:00-06:00", reclaimed=True))
    node = replace(demo.node(1), info=info, gauges=Gauges(reserved=Resources(6), waiting=284))
    client = demo.DemoClient(replace(VIEW, nodes=(node, *VIEW.nodes[1:])))
    async with running(client, "2") as (app, pilot):
        await shows(app, pilot, "6 cores reserved")
        await pilot.press("n")
        await shows(app, pilot, "20:00-06:00 it takes guests during these hours; not now")
        await pilot.press(*["down"] * 8, "space", "space", "y")
        assert (await asked(client, pilot, "set_node"))[2] == ("lend", "idle")
