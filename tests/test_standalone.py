"""The start of helper processes: which libraries they find, and whom they serve."""

import asyncio
import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from omcore.common import bundled
from omcore.errors import TRANSIENT, CheckpointFailed, PodError
from omcore.host.forking.client import OPTIONS, STANDALONE, standalone
from omcore.host.forking.refusals import REFUSALS
from omcore.host.linux import procfs
from omcore.pods.control.part import HolderLine
from omcore.pods.control.pod import Pod
from omcore.pods.control.spawn import LOG, PodForkServer, PodSpec, is_alive
from omcore.shim.answers import Answer
from omcore.shim.protocol import Call
from omcore.standalone import FINISHING, FOR_ANYBODY, PROGRAMS
from omcore.users.helper import Helper
from tests.support.sources import ROOT

PYTHON = os.path.realpath(sys.executable)  # without the libraries of the virtual environment
VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
RESTART = "`omview serve --restart`"
STARTS_A_HELPER = """
import subprocess
from omcore.host.forking.client import standalone
subprocess.run(standalone("shim.main"), env={}, check=True)
"""


def install(packages):
    """Install the little of omcore that starts a helper."""
    for name in "__init__ errors standalone common/bundled common/build common/faults common/missing_calls".split():
        (packages / f"omcore/{name}.py").parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / f"omcore/{name}.py", packages / f"omcore/{name}.py")
    for name in ("libc", "startup"):
        shutil.copy(ROOT / f"omcore/common/{name}.py", packages / "omcore/common")
    shutil.copytree(ROOT / "omcore/host/forking", packages / "omcore/host/forking")
    (packages / "omcore/shim").mkdir()
    (packages / "omcore/shim/main.py").write_text("import msgspec\ndef main(): print(msgspec.__path__[0])")
    return packages / "omcore"


@pytest.mark.parametrize("way", ["pip --user", "offline wheel", "PYTHONPATH"])
def test_a_helper_imports_the_msgspec_of_its_engine(tmp_path, way):
    packages = tmp_path / f"lib/python{VERSION}/site-packages"
    install(packages)
    libraries = {"pip --user": packages, "offline wheel": packages / bundled.NAME / VERSION}.get(way, tmp_path / "else")
    libraries.mkdir(parents=True, exist_ok=True)
    (libraries / "msgspec").symlink_to(Path(msgspec.__file__).parent)
    env = {"PYTHONUSERBASE": str(tmp_path), "PYTHONPATH": str(tmp_path / "else")}
    said = subprocess.check_output([PYTHON, "-P", "-c", STARTS_A_HELPER], env=env, text=True)
    assert said.strip() == str(libraries / "msgspec")


@pytest.mark.parametrize(
    ("update", "replaced"),
    [
        ("pass", False),
        ("(place / '_version.py').write_text('BUILD = \"new\"')", True),
        ("(place / '__init__.py').write_text('__version__ = \"9\"')", True),
        ("shutil.rmtree(place)", True),
    ],
    ids=["nothing", "another build", "another version", "removed"],
)
def test_a_process_notices_that_its_files_were_replaced(tmp_path, update, replaced):
    (install(tmp_path) / "_version.py").write_text('"""Written by the build."""\n\nBUILD = "old"\n')
    script = "import pathlib, shutil; from omcore.common.build import is_replaced; place = pathlib.Path('omcore')"
    words = [PYTHON, "-S", "-c", f"{script}; {update}; print(is_replaced())"]
    assert subprocess.check_output(words, cwd=tmp_path, text=True).strip() == str(replaced)


def test_each_program_either_refuses_another_build_or_is_meant_to_serve_it():
    assert sorted(PROGRAMS) == sorted((*REFUSALS, *FOR_ANYBODY, *FINISHING))


@pytest.mark.parametrize("program", FOR_ANYBODY)
def test_what_shells_and_front_ends_start_needs_no_library(program):
    script = f"import runpy; runpy.run_path({str(STANDALONE)!r})['load_package'](); import {PROGRAMS[program]}"
    subprocess.run([PYTHON, "-I", "-S", "-c", script], check=True)


@pytest.fixture(params=[("-I", "-S"), (*OPTIONS, "-X", "omview=0.3.0+other")], ids=["no build", "another build"])
def other_engine(request, monkeypatch):
    """We start helpers as an engine does whose files were replaced, and which does not notice that."""
    monkeypatch.setattr("omcore.host.forking.client.OPTIONS", request.param)
    monkeypatch.setattr("omcore.pods.control.spawn.SHIM", standalone("shim.main")[1:])


@pytest.mark.io
async def test_an_engine_of_another_build_gets_no_pod(other_engine, tmp_path, capfd, monkeypatch):
    spec = PodSpec("job", tmp_path / "pod", None, None)
    with contextlib.closing(PodForkServer()) as server:
        with pytest.raises(PodError, match=RESTART):
            await Pod.create(spec, print, server)
        monkeypatch.setattr("omcore.FULL_VERSION", "0.3.0+other")
        with pytest.raises(PodError, match=RESTART) as noticed:
            await Pod.create(spec, print, server)
    assert noticed.value.transient
    assert not is_alive(spec.directory)
    assert capfd.readouterr().err == (spec.directory / LOG).read_text() == ""


@pytest.mark.io
async def test_an_engine_of_another_build_is_told_to_restart_by_the_holder(other_engine, tmp_path):
    ours, theirs = socket.socketpair()
    with theirs:
        holder = await asyncio.create_subprocess_exec(*standalone("adoption.holder"), stdin=theirs)
    line = HolderLine(*await asyncio.open_unix_connection(sock=ours), tmp_path)
    with pytest.raises(CheckpointFailed, match=RESTART) as refused:
        await line.ask(60, Call(op="save"), Answer)
    await line.close()
    assert (refused.value.transient, await holder.wait()) == (True, 0)


@pytest.mark.io
def test_a_refusal_has_the_form_of_the_programs_other_errors(other_engine):
    done = subprocess.run(standalone("files.home_worker"), input=b"task\n", capture_output=True, check=True)
    assert RESTART in json.loads(done.stdout)["failed"]


@pytest.mark.io
def test_the_helper_still_signals_for_an_engine_of_another_build_but_begins_nothing(other_engine):
    with contextlib.closing(Helper(whole=True)) as helper, subprocess.Popen(["cat"], stdin=subprocess.PIPE) as job:
        with helper.begin(None, "pod") as line:
            assert RESTART in line.recv(4096).decode()
        refused = helper.ask(None, "adoption.holder:as_owner")
        assert (refused["error"], refused["code"], RESTART in refused["text"][0]) == ("Refused", TRANSIENT, True)
        assert helper.ask(None, "preflight.steps:look")["error"] == "NotMovable"
        helper.ask(None, "signal", pid=job.pid, start=procfs.stat(job.pid).start, signum=signal.SIGTERM)
        assert job.wait(60) == -signal.SIGTERM


@pytest.mark.io
def test_the_engine_for_all_users_is_restarted_with_sudo():
    script = f"import subprocess; subprocess.run({(PYTHON, '-I', '-S', str(STANDALONE), 'shim.main')}, input=b'')"
    assert b"`sudo omview serve --restart`" in subprocess.check_output([PYTHON, "-c", script, "serve", "--system"])
