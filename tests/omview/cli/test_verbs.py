"""Verbs that act: whom they mean, what they say, how they fail."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import click
import pytest

from omcore import __version__
from omcore.errors import EngineUnreachable, NotMovable
from omcore.types import MoveResult, Pace, replace
from omview.cli.find import find_job, find_node
from omview.cli.root import VERBS, root
from tests.omview.cli.fake import OVER, WORKER, FakeClient, Omview, picture


def test_every_verb_of_the_table_exists_and_explains_itself() -> None:
    for name, verb in VERBS.items():
        command = getattr(import_module(verb.module), verb.attribute)
        assert isinstance(command, click.Command), name
        assert command.help, name


def test_the_help_lists_all_verbs(omview: Omview) -> None:
    said = omview("help", "all")
    assert said.code == 0
    assert all((f"\n  {name} " in said.out) == bool(verb.help) for name, verb in VERBS.items())


def options(command: click.Command, name: str) -> Iterator[tuple[str, str]]:
    """Every value that some verb takes, with the word that its help has for it."""
    context = click.Context(command, info_name=name)
    if isinstance(command, click.Group):
        for word in command.list_commands(context):
            found = command.get_command(context, word)
            assert found is not None
            yield from options(found, f"{name} {word}")
    for parameter in command.params:
        if isinstance(parameter, click.Option) and not parameter.is_flag:
            yield f"{name} {parameter.opts[0]}", parameter.make_metavar(context)


def test_every_value_has_a_word_of_its_own_in_the_help() -> None:
    raw = ("TEXT", "INTEGER", "FLOAT", "RANGE", "PATH", "BOOLEAN")
    found = dict(options(root, "omview"))
    assert len(found) > 40
    assert {where: word for where, word in found.items() if any(part in word.split() for part in raw)} == {}


def test_a_key_is_not_exported_where_it_cannot_be_written(omview: Omview, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to("nowhere")
    for place, words in ((tmp_path / "none" / "key", "does not exist"), (tmp_path / "link", "already exists")):
        said = omview("key", "export", str(place))  # before any passphrase is asked for
        assert said.code == 1
        assert words in said.err


@pytest.mark.parametrize("group", ["key", "lab"])
def test_a_group_without_a_verb_shows_its_help_as_it_is(omview: Omview, group: str) -> None:
    said = omview(group)
    assert said.code == 2
    assert said.err.startswith(f"Usage: omview {group} [OPTIONS] COMMAND")
    assert "\nCommands:\n" in said.err


@pytest.mark.parametrize(
    "words", [("kill", "worker"), ("forget", "birch"), ("leave",), ("serve",), ("doctor", "--fix")]
)
def test_who_only_looks_is_refused_before_any_question(
    client: FakeClient, omview: Omview, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...]
) -> None:
    monkeypatch.setattr("omcore.client.Elsewhere.looking", False)  # set back afterwards
    said = omview("--look", *words)
    assert (said.code, client.told) == (1, [])
    assert "read-only" in said.err


def test_migrate_says_what_it_did(client: FakeClient, omview: Omview) -> None:
    said = omview("migrate", "worker", "home")
    assert (said.code, said.out) == (0, "moved worker  birch -> ash  frozen 0.09 s  16 MiB in 0.4 s\n")
    assert client.told == [("migrate", WORKER, "home")]


def test_migrate_with_its_files_says_what_went_along(client: FakeClient, omview: Omview) -> None:
    assert isinstance(client.result, MoveResult)
    client.result = replace(client.result, files_bytes=7 << 20)
    said = omview("migrate", "worker", "home", "--files", "ship")
    assert said.out == "moved worker  birch -> ash  frozen 0.09 s  16 MiB in 0.4 s, 7 MiB of files went along\n"
    assert client.told == [("migrate", WORKER, "home", "ship")]
    assert omview("migrate", "worker", "home", "--files", "all").code == 2
    assert omview("run", "--files", "all", "--", "true").code == 2


def test_migrate_at_a_pace(client: FakeClient, omview: Omview) -> None:
    assert omview("migrate", "worker", "home", "--limit", "50M", "--compress", "auto").code == 0
    assert client.told == [("migrate", WORKER, "home", Pace(50 << 20, "auto"))]
    for wrong in ("fast", "-1", "5X", "1e6", ""):
        assert omview("migrate", "worker", "home", "--limit", wrong).code == 2
    assert omview("migrate", "worker", "home", "--compress", "gzip").code == 2


def test_migrate_json_has_the_promised_fields(client: FakeClient, omview: Omview) -> None:
    good = json.loads(omview("migrate", "worker", "1", "--json").out)
    assert " ".join(good) == (
        "job from to ok freeze_s total_s bytes forecast_freeze_s forecast_total_s files_bytes ahead_bytes ahead_rounds"
    )
    assert (good["job"], good["from"], good["to"], good["ok"]) == (WORKER, "birch", "ash", True)
    client.result = MoveResult(WORKER, "birch", "ash", False, error="It is traced.", hint="stop the tracer")
    said = omview("migrate", "worker", "1", "--json")
    bad = json.loads(said.out)
    assert (said.code, bad["ok"], bad["error"], bad["hint"]) == (1, False, "It is traced.", "stop the tracer")


def test_migrate_json_stays_json_when_the_job_is_unknown(client: FakeClient, omview: Omview) -> None:
    said = omview("migrate", "wroker", "1", "--json")
    answer = json.loads(said.out)
    assert (said.code, said.err, answer["ok"], answer["hint"]) == (1, "", False, "did you mean worker?")


def test_a_refused_move_is_one_sentence_and_a_hint(client: FakeClient, omview: Omview) -> None:
    client.result = NotMovable("It holds an io_uring.", "end that thread first")
    said = omview("migrate", "worker", "ash")
    assert (said.code, said.out) == (1, "")
    assert said.err.splitlines() == [
        "omview: It holds an io_uring.",
        "  hint: end that thread first",
    ]


@pytest.mark.parametrize(
    ("words", "sentence", "hint"),
    [
        (("migrate", "wroker", "ash"), "There is no job 'wroker'.", "did you mean worker?"),
        (("migrate", "worker", "brich"), "There is no node 'brich'.", "did you mean birch?"),
        (("migrate", "worker", "9"), "There is no node '9'.", "nodes: ash, birch, cedar"),
        (("kill", "twin"), "'twin' matches 2 jobs.", "name one by its id: bb220000, bb330000"),
        (("lock", "\x1b[31m"), "There is no job '\\x1b[31m'.", "omview jobs lists them"),
    ],
)
def test_unknown_names_fail_and_change_nothing(
    client: FakeClient, omview: Omview, words: tuple[str, ...], sentence: str, hint: str
) -> None:
    said = omview(*words)
    assert (said.code, said.out, client.told) == (1, "", [])
    assert said.err == f"omview: {sentence}\n  hint: {hint}\n"


def test_kill_takes_signals_as_people_write_them(client: FakeClient, omview: Omview) -> None:
    for word in ("TERM", "sigterm", "15"):
        assert omview("kill", "-s", word, "worker").code == 0
    assert client.told == [("signal", WORKER, signal.SIGTERM)] * 3
    assert omview("kill", "-s", "NOSUCH", "worker").code == 2
    assert omview("kill", "-s", "0", "worker").code == 2


def test_kill_all_ends_only_the_users_own_jobs(client: FakeClient, omview: Omview, monkeypatch) -> None:
    monkeypatch.setattr("omview.cli.wait.user_name", lambda _: "nobody else")
    assert (omview("kill", "--all").out, client.told) == ("You have no jobs.\n", [])
    monkeypatch.setattr("omview.cli.wait.user_name", lambda _: "ana")
    assert omview("kill", "--all").code == 0
    assert ("signal", WORKER, signal.SIGTERM) in client.told


def test_kill_says_that_a_signal_waits(client: FakeClient, omview: Omview) -> None:
    client.signal_waits = "SIGTERM waits for worker: birch does not answer."
    said = omview("kill", "worker")
    assert (said.code, said.out, said.err) == (1, "", f"omview: {client.signal_waits}\n")


def test_lock_and_unlock_take_several_jobs_and_a_typo_stops_all(client: FakeClient, omview: Omview) -> None:
    assert omview("lock", "worker", "wroker").code == 1
    assert client.told == []
    assert omview("lock", "worker").out == "locked worker\n"
    assert omview("unlock", WORKER[:6]).out == "unlocked worker\n"
    assert client.told == [("lock", WORKER, True), ("lock", WORKER, False)]


def test_jobs_are_found_by_name_id_and_beginning_of_id() -> None:
    view = picture()
    assert find_job(view, "worker").id == find_job(view, WORKER).id == find_job(view, "AA11").id == WORKER
    assert find_job(view, "over").id == OVER
    assert find_node(view, "2").name == find_node(view, "birch").name


def test_wrong_usage_is_exit_code_2_with_a_hint(omview: Omview) -> None:
    said = omview("migarte")
    assert (said.code, said.err) == (2, "omview: Unknown command 'migarte'.\n  hint: did you mean migrate?\n")
    assert omview("migrate").code == 2
    assert omview("nodes", "--jsno").code == 2


def test_no_engine_is_one_line_and_a_hint(omview: Omview, monkeypatch: pytest.MonkeyPatch) -> None:
    async def connect() -> None:
        raise EngineUnreachable("No engine runs here.", "omview serve --daemon")

    monkeypatch.setattr("omcore.client.connect", connect)
    said = omview("nodes", "--json")
    assert (said.code, said.out) == (1, "")
    assert said.err == "omview: No engine runs here.\n  hint: omview serve --daemon\n"


def test_what_nobody_foresaw_is_one_line_and_a_crash_log(
    client: FakeClient, omview: Omview, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def broken(*_: object) -> None:
        raise ZeroDivisionError("by \x1b[31mzero")

    monkeypatch.setattr("omview.cli.listing._print_nodes", broken)
    said = omview("nodes")
    first, second = said.err.splitlines()
    assert (said.code, said.out) == (1, "")
    assert first == "omview: internal error: ZeroDivisionError: by \\x1b[31mzero."
    with open(second.split("the end of ")[1]) as log:
        assert "Traceback" in log.read()


@pytest.mark.io
@pytest.mark.parametrize(("redirection", "text"), [(">/dev/full", "No space left on device"), (">&-", "is closed")])
def test_output_that_cannot_be_written_is_no_internal_error(tmp_path, redirection, text):
    code = "from omview.cli.errors import *; sys.exit(run_reporting_errors(lambda: sys.stdout.write('x')))"
    command = ["sh", "-c", f'"$@" {redirection}', "sh", sys.executable, "-c", code]
    said = subprocess.run(command, capture_output=True, text=True, env={"HOME": tmp_path}, check=False)
    first, _hint = said.stderr.splitlines()
    assert (said.returncode, text in first, "internal" in first) == (1, True, False)


def test_the_app_without_a_terminal_names_what_to_use_instead(omview: Omview) -> None:
    said = omview()
    assert (said.code, said.out) == (1, "")
    assert "omview nodes --json" in said.err


def test_version_names_what_a_report_needs(omview: Omview) -> None:
    found = json.loads(omview("version", "--json").out)
    assert {"omview", "textual", "pyzmq", "protocol", "python", "kernel"} <= set(found)


@pytest.mark.parametrize("option", ["-V", "--version"])
def test_the_version_alone_is_a_line(omview: Omview, option: str) -> None:
    said = omview(option)
    assert (said.code, said.out) == (0, f"omview {__version__}\n")


def test_serve_refuses_an_address_that_is_none(omview: Omview) -> None:
    said = omview("serve", "--listen", "everywhere")
    assert said.code == 1
    assert said.err.startswith("omview: omview serve: listen = 'everywhere' is not an address.\n")


def test_job_sends_the_settings_and_shows_them(client: FakeClient, omview: Omview) -> None:
    said = omview("job", "worker", "only", "gpu[1-2]", "priority", "-3")
    assert (said.code, said.out) == (0, "worker: only gpu[1-2] priority -3\n")
    assert client.told == [("set_job", WORKER, ("only", "gpu[1-2]", "priority", "-3"))]
    assert omview("job", "worker").out.startswith("worker: nothing is set")


def test_job_fails_if_the_first_checkpoint_does(client: FakeClient, omview: Omview) -> None:
    async def checkpoint(job):
        raise NotMovable("It uses a GPU.", "Let it save its own state.")

    client.checkpoint = checkpoint
    said = omview("job", "worker", "--checkpoint", "10m")
    assert (said.code, "worker is not protected yet; omview keeps trying. It uses a GPU." in said.err) == (1, True)


def test_the_app_opens_as_its_options_say(omview: Omview, monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[tuple[object, ...]] = []
    monkeypatch.setattr("omview.cli.open_app.open_app", lambda *how: opened.append(how))
    for words in ((), ("--ascii",), ("--keys", "mosmon", "+12"), ("--slow",)):
        assert omview(*words).code == 0
    assert opened == [
        (False, False, False, 0),
        (False, False, True, 0),
        (False, True, False, 12),
        (True, False, False, 0),
    ]
    assert omview("+12", "nodes").code == 2


def test_a_move_does_not_print_why_the_one_before_ended(
    omview: Omview, client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.view = replace(client.view, jobs=tuple(replace(job, note="cancelled") for job in client.view.jobs))

    async def watched(*_: object, accept) -> object:
        await asyncio.sleep(0)  # the watcher's turn
        return client.result

    monkeypatch.setattr(client, "migrate", watched)
    said = omview("migrate", "worker", "home")
    assert (said.code, said.err) == (0, "")


def test_kill_takes_real_time_signals_by_name(client: FakeClient, omview: Omview) -> None:
    for words in (("-s", "RTMIN+3"), ("-rtmin+3",)):
        assert omview("kill", *words, "worker").out == "sent SIGRTMIN+3 to worker\n"
