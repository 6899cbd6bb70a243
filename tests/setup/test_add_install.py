"""`omview add` installs omview on the other machine, through a real sshd: from a registry there or from here, whole or
not at all."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import os
import shutil
import subprocess
import sysconfig
import zipfile
from pathlib import Path
from typing import Any

import pytest

from omcore.client import SocketClient, connect
from omcore.common.paths import find_paths
from omcore.errors import OmError
from omcore.setup.remote import install as talk
from omcore.setup.remote import installer as away
from omcore.setup.remote import wheels
from omview import ssh_join
from omview.app import OmView
from tests.support.addkit import MARKS, OMVIEW, There, admit, elsewhere
from tests.support.appkit import shows, until
from tests.support.common_python import COMMON_PYTHON, NEEDS_COMMON_PYTHON
from tests.support.engines.kit import Engine

DONE = "cedar: it is now node 2 of this cluster."


pytestmark = [
    pytest.mark.io,
    pytest.mark.long,
    *MARKS,
    NEEDS_COMMON_PYTHON,
    pytest.mark.usefixtures("packed_once"),
]


def version(there: There) -> dict[str, str]:
    done = subprocess.run(
        [there.omview, "version", "--json"], env=elsewhere(there.env), capture_output=True, check=True
    )
    found: dict[str, str] = json.loads(done.stdout)
    return found


def runs(*words: str | Path, env: dict[str, str] | None = None) -> bool:
    return not subprocess.run(words, env=env, capture_output=True, check=False).returncode


def stop(there: There) -> None:
    subprocess.run([OMVIEW, "serve", "--stop"], env=elsewhere(there.env), capture_output=True, check=False)


@pytest.fixture(autouse=True)
def _has_criu(there: There) -> None:
    """What goes there is omview alone; CRIU has tests of its own."""
    data = find_paths(there.env).data
    data.mkdir(parents=True)
    (data / "criu").symlink_to(find_paths().criu)


@pytest.fixture
def leaning(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests of what happens around an installation: it leans on the packages of this one, and pip is not asked."""
    answer = talk.InstallerSession.answer

    async def without_pip(self: talk.InstallerSession, most_s: float) -> dict[str, Any]:
        return {**await answer(self, most_s), "pip": False}

    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as wheel:
        wheel.writestr("leaning.pth", f"{sysconfig.get_path('purelib')}\n")
    monkeypatch.setattr(talk.InstallerSession, "answer", without_pip)
    monkeypatch.setattr(talk, "stands_on", lambda kind: [wheels.Wheel("leaning-1-py3-none-any.whl", data.getvalue())])


async def test_without_a_registry_it_is_installed_from_here_and_once(
    mine: Engine, there: There, capsys: pytest.CaptureFixture[str]
) -> None:
    assert await admit(program=None) == DONE
    await mine.names("ash", "cedar")
    assert "dependencies from here" in capsys.readouterr().err
    assert version(there)["imprint"] == wheels.imprint()
    async with await connect(there.socket) as client:
        assert {node.name for node in (await client.snapshot()).nodes} == {"ash", "cedar"}
    assert umask(engine_of(there)) == umask(Path("/proc/self"))
    (release,) = there.releases
    before = (release / "bin/omview").stat().st_mtime_ns
    crossed = len(there.crossed())
    assert await admit(program=None) == DONE
    assert there.releases == [release]
    assert (release / "bin/omview").stat().st_mtime_ns == before
    assert len(there.crossed()) - crossed < 100_000  # no wheel went again
    assert "installing" not in capsys.readouterr().err


async def test_with_a_registry_there_only_omview_crosses(
    mine: Engine, there: There, capsys: pytest.CaptureFixture[str]
) -> None:
    if not runs(COMMON_PYTHON, "-c", "import ensurepip"):
        pytest.skip("the system's Python has no ensurepip: python3-venv")
    for wheel in wheels.own_dependencies():
        (there.place / "links" / wheel.name).write_bytes(wheel.data)
    assert await admit(program=None) == DONE
    assert "from the registry there" in capsys.readouterr().err
    assert len(there.crossed()) < 1.5 * len(wheels.own_wheel().data)
    assert version(there)["imprint"] == wheels.imprint()


@pytest.mark.usefixtures("leaning")
async def test_two_who_add_it_at_once_make_one_release(mine: Engine, there: There) -> None:
    both = await asyncio.gather(admit(program=None), admit(program=None))
    assert set(both) == {DONE}
    assert len(there.releases) == 1
    await mine.names("ash", "cedar")


@pytest.mark.usefixtures("leaning")
async def test_a_broken_try_is_cleared_away_and_a_dead_wheel_leaves_nothing(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(talk, "stands_on", lambda kind: [])
        with pytest.raises(OmError, match="installed and does not run: ModuleNotFoundError"):
            await admit(program=None)
    assert there.releases == []
    assert not there.omview.exists()
    assert len(mine.node.state.roster) == 1
    half = there.place / "data/omview/releases" / away.release_of(wheels.imprint()).name
    (half / "bin").mkdir(parents=True)
    (half / "bin/omview").write_text("half")
    assert await admit(program=None) == DONE
    assert version(there)["imprint"] == wheels.imprint()


async def test_a_line_cut_while_wheels_go_leaves_nothing(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    write = talk.InstallerSession.write

    async def cut(talk: talk.InstallerSession, data: bytes) -> None:
        if len(data) < 1_000_000:
            await write(talk, data)
            return
        await write(talk, data[:700_000])
        with contextlib.suppress(ProcessLookupError):  # it is dead when the next wheel's turn comes
            talk.session.process.kill()

    with monkeypatch.context() as patch:
        patch.setattr(talk.InstallerSession, "write", cut)
        with pytest.raises(OmError, match="cedar"):
            await admit(program=None)
    assert there.releases == []
    assert len(mine.node.state.roster) == 1
    request.getfixturevalue("leaning")
    assert await admit(program=None) == DONE


async def test_no_room_is_said_before_and_while_it_is_installed(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(away, "NEEDS_BYTES", 2**62)
        with pytest.raises(OmError, match="too little space on cedar: .* free, .* needed"):
            await admit(program=None)
    data = there.place / "data"
    data.mkdir(exist_ok=True)
    if not runs("mount", "-t", "tmpfs", "-o", "size=20m", "omview-test", data):
        pytest.skip("no small file system can be mounted here")
    try:
        monkeypatch.setattr(away, "NEEDS_BYTES", 0)
        with pytest.raises(OmError, match="no space left"):
            await admit(program=None)
        assert there.releases == []
    finally:
        assert runs("umount", data)


async def test_a_python_that_is_too_old_is_named(mine: Engine, there: There) -> None:
    tools = there.place / "tools"
    for name in talk.NEWER:
        (tools / name).write_text("#!/bin/sh\nexit 1\n")
    (tools / "python3").write_text('#!/bin/sh\n[ "$1" = -V ] && echo Python 3.9.2\nexit 1\n')
    for program in tools.iterdir():
        program.chmod(0o755)
    with pytest.raises(
        OmError, match=r"cedar has only Python 3\.9\.2, and omview needs Python 3\.15 or newer"
    ) as caught:
        await admit(program=None)
    assert "uv python install 3.15" in caught.value.hint
    assert there.releases == []


@pytest.mark.usefixtures("leaning")
async def test_an_engine_of_another_release_gives_way(mine: Engine, there: There) -> None:
    assert await admit(program=None) == DONE
    (release,) = there.releases
    stop(there)
    older = release.with_name("0" * 16 + "-older")
    shutil.copytree(release, older, symlinks=True)
    script = (older / "bin/omview").read_text().replace(str(release), str(older))
    (older / "bin/omview").write_text(script)
    assert runs(older / "bin/omview", "serve", "--daemon", env=elsewhere(there.env))
    await mine.names("ash", "cedar")
    assert running(there) == older / "bin/python"
    assert await admit(program=None) == DONE
    assert running(there) == release / "bin/python"
    await mine.names("ash", "cedar")


def engine_of(there: There) -> Path:
    """The engine there, below /proc."""
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            words = (entry / "cmdline").read_bytes().split(b"\0") if entry.name.isdigit() else []
            if b"serve" in words and os.fsencode(str(there.place)) in (entry / "environ").read_bytes():
                return entry
    raise AssertionError("no engine runs there")


def running(there: There) -> Path:
    """Which Python runs it."""
    return Path(os.fsdecode((engine_of(there) / "cmdline").read_bytes().split(b"\0")[0]))


def umask(process: Path) -> str:
    return next(line for line in (process / "status").read_text().splitlines() if line.startswith("Umask"))


@pytest.mark.usefixtures("leaning")
async def test_another_omview_in_its_path_is_left_as_it_is(
    mine: Engine, there: There, capsys: pytest.CaptureFixture[str]
) -> None:
    there.omview.parent.mkdir(parents=True)
    there.omview.write_text("#!/bin/sh\necho '{}'\n")
    there.omview.chmod(0o755)
    assert await admit(program=None) == DONE
    assert "is another omview, and was left as it is" in capsys.readouterr().err
    assert there.omview.read_text() == "#!/bin/sh\necho '{}'\n"


async def test_one_that_is_the_same_file_for_file_is_used(mine: Engine, there: There) -> None:
    (there.place / "tools/omview").symlink_to(OMVIEW)
    assert await admit(program=None) == DONE
    assert there.releases == []


async def test_a_machine_where_nothing_can_move_joins_with_a_warning(mine, there):
    criu, omview = there.place / "failing-criu", there.place / "tools/omview"
    criu.write_text('#!/bin/sh\n[ "$1" = --version ] && echo Version: 4.2\n')
    omview.write_text(f'#!/bin/sh\nOMVIEW_CRIU={criu} exec {OMVIEW} "$@"\n')
    for script in (criu, omview):
        script.chmod(0o755)
    said = await admit(program=None)
    assert said.startswith(f"{DONE} But a trial move failed there: ")
    assert said.endswith("omview --host cedar doctor")


def test_one_apparmor_profile_names_the_python_of_every_release(tmp_path, monkeypatch):
    switch = tmp_path / "sys/kernel" / away.RESTRICTION.name
    switch.parent.mkdir(parents=True)
    switch.write_text("1\n")
    monkeypatch.setattr(away, "RESTRICTION", switch)
    asks = f"from omcore.common.remedies import *; print(user_namespaces(Path({str(tmp_path)!r}))[1])"
    for name in ("old", "new"):
        python = tmp_path / "omview/releases" / name / "bin/python"
        assert runs(COMMON_PYTHON, "-m", "venv", "--without-pip", python.parents[1])
        away.copy_for_apparmor(python)
        assert python.resolve() == python
        remedy = subprocess.check_output([python, "-Bc", asks], cwd=Path(__file__).parents[2], text=True)
        assert remedy.startswith("as root: ")
        assert f'"{tmp_path}/omview/releases/*/bin/python"' in remedy


async def test_the_app_adds_it_by_its_name(mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch) -> None:
    async def found(*, here: bool) -> SocketClient:
        assert not here  # what faces look at is ours
        return await connect(mine.places.socket)

    monkeypatch.setattr("omview.dialogs.add_node.connect_or_start", found)
    (there.place / "tools/omview").symlink_to(OMVIEW)
    async with await connect(mine.places.socket) as client:
        app = OmView(client)
        async with app.run_test(size=(120, 40)) as pilot:
            for key in ("N", *"cedar", "enter", "y"):
                await until(pilot, lambda: app.view is not None)
                await pilot.press(key)
            await shows(app, pilot, DONE)
            await until(pilot, lambda: app.view is not None and len(app.view.nodes) == 2)


async def test_a_host_key_that_changed_is_said_and_nothing_is_done(mine: Engine, there: There) -> None:
    known = there.place / "known"
    place, _, _ = known.read_text().partition(" ")
    right = known.read_text()
    known.write_text(f"{place} {(there.place / 'other.pub').read_text()}")
    with pytest.raises(OmError, match="host key of cedar is not the one that ssh knows"):
        await admit(program=None)
    known.write_text("")
    with pytest.raises(OmError, match="ssh does not know the host key of cedar yet"):
        await admit(program=None)
    known.write_text(right)
    assert there.releases == []
    assert len(mine.node.state.roster) == 1


async def test_boards_that_do_not_agree_are_an_error_with_a_hint(
    mine: Engine, there: There, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(*_: object) -> None:
        return None

    monkeypatch.setattr(ssh_join, "hears", never)
    with pytest.raises(OmError, match="is a member now, but it and this node cannot reach each other"):
        await admit()
