"""omview as people install it, outside of the checkout: it moves a job, has its manual, and leaves no litter."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from omcore import __version__
from omcore.common.paths import find_paths

pytestmark = [pytest.mark.long, pytest.mark.lab, pytest.mark.criu, pytest.mark.slow, pytest.mark.online]

PROJECT, TOOLS = Path(__file__).parents[2], Path(sys.executable).parent
VENV = "$PYTHON -m venv env && mkdir -p .local/bin && ln -s ~/env/bin/omview .local/bin && env/bin/pip install -q"
WAYS = {
    "uv": ("$TOOLS/uv tool install -q --python $PYTHON $URL", "$TOOLS/uv tool uninstall omview"),
    "pipx": ("$TOOLS/pipx install -q --python $PYTHON $URL", "$TOOLS/pipx uninstall omview"),
    "wheel": (
        f"git clone -q $PROJECT clone && $TOOLS/python -m build clone && {VENV} clone/dist/*.whl && rm -rf clone",
        "rm -r env .local/bin/omview",
    ),
}
WAYS["conda"] = WAYS["pipx"]
CONDA_PYTHONS = os.environ.get("INSTALL_CONDA", "newest").split()
CASES = [
    pytest.param(way, version, id=f"{way}-{version}".rstrip("-"))
    for way in os.environ.get("INSTALL_WAYS", "pipx").split()
    for version in (CONDA_PYTHONS if way == "conda" else [""])
]
POOL = """
import mmap, multiprocessing, os, time
shared = mmap.mmap(-1, 4096)
def count(place):
    shared[place] += 1
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(count, range(3))
    print("ready", flush=True)
    while os.uname().nodename != "node2":
        time.sleep(0.1)
    pool.map(count, range(3))
print(*shared[:3])
"""
Shell = Callable[[str], str]


@pytest.fixture
def python(version: str) -> Iterator[str]:
    """The Python on which omview is installed: with a `version`, that of conda-forge."""
    if not version:
        yield os.environ.get("INSTALL_PYTHON") or os.path.realpath(sys.executable)
        return
    conda = next(filter(None, map(shutil.which, ("micromamba", "mamba", "conda"))), None)
    if conda is None:
        pytest.skip("conda-forge's Python takes micromamba, mamba or conda, and none is on PATH")
    with tempfile.TemporaryDirectory(prefix=".omv", dir=Path.home()) as place:  # a lab's hosts have their own /tmp
        package = "python" if version == "newest" else f"python={version}"
        options = ["-qy", "-p", f"{place}/env", "--override-channels", "-c", "conda-forge"]
        subprocess.run([conda, "create", *options, package], check=True)
        yield f"{place}/env/bin/python"


@pytest.fixture
def as_user(version: str) -> Iterator[list[str]]:
    """What goes before a command.  On conda's Python root poses as a user, whose pods need more of their Python."""
    if not version or os.geteuid():
        yield []
        return
    words = ["unshare", "--map-user=1", "--map-group=1", "sh", "-c", "echo; read -r _"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline()
        yield ["nsenter", f"--target={holder.pid}", "--user", "--preserve-credentials"]


@pytest.fixture
def shell(python: str, as_user: list[str]) -> Iterator[Shell]:
    """Runs a line in a fresh home directory, and returns what it prints."""
    if not (PROJECT / ".git").exists() or not find_paths().criu.is_dir():
        pytest.skip("it takes a clone, and `make criu`")
    with tempfile.TemporaryDirectory(prefix=".omv", dir=Path.home()) as home:
        Path(home, "run").mkdir(0o700)
        env = {name: value for name, value in os.environ.items() if not name.startswith(("XDG_", "PYTHON", "PIPX_"))}
        env |= {
            "HOME": home,
            "SHELL": "/bin/sh",  # or tmux takes that of the account as which root poses, which is nologin
            "PATH": f"{home}/.local/bin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "XDG_RUNTIME_DIR": f"{home}/run",
            "OMVIEW_CRIU": str(find_paths().criu),
            "PYTHON": python,
            "TOOLS": str(TOOLS),
            "PROJECT": str(PROJECT),
            "URL": f"git+file://{PROJECT}",
        }

        def run(line: str) -> str:
            words = [*as_user, "bash", "-ec", line]
            done = subprocess.run(words, env=env, cwd=home, capture_output=True, text=True, check=False)
            assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
            return done.stdout

        yield run


@pytest.mark.parametrize(("way", "version"), CASES)
def test_installed_it_works_and_removed_it_is_gone(shell: Shell, way: str) -> None:
    install, uninstall = WAYS[way]
    shell(install)
    print(shell("id -u; omview version"))
    assert shell("omview --version") == f"omview {__version__}\n"
    assert shell("omview --version").split()[1] == json.loads(shell("omview version --json"))["omview"]
    assert "4632 to 4664" in shell("omview help firewall")
    shell("omview completion --install; grep -q MIGRATE .local/share/man/man1/omview.1")
    lab = f"--name install{os.getpid()}"
    on = f"omview lab exec {lab} node1 --"
    shell(f"omview lab up -n 2 {lab}")
    try:
        shell(
            f"{on} omview run -d --name waits -- sh -c 'until [ $(uname -n) = node2 ]; do sleep 0.1; done; echo there'"
        )
        tab = "COMP_WORDS=(omview migrate wa); COMP_CWORD=2; _omview_completion omview; echo $COMPREPLY"
        assert shell(f"{on} bash -c '. .local/share/bash-completion/completions/omview; {tab}'") == "waits\n"
        shell(f"{on} omview migrate waits node2")
        assert shell(f"{on} omview logs --follow waits") == "there\n"
        shell(f"{on} omview run -d --name pool -- $PYTHON -c {shlex.quote(POOL)}")
        assert shell(f"head -n 1 < <({on} omview logs --follow pool 2>&1)") == "ready\n"
        shell(f"{on} omview migrate pool node2")
        assert shell(f"{on} omview logs --follow pool") == "ready\n2 2 2\n"
        shell(f"{on} omview run -d --name old -- env OMVIEW_START_TIMES=1 sleep 999")
        shell(f"{on} sh -ec 'omview migrate old node2; omview migrate old home; omview kill old'")
        tmux = "tmux -S ~/run/tmux"
        shell(f"{tmux} new-session -d '{on} omview'")
        try:
            for shown, key in (("node2", "?"), ("keys and symbols", "Escape")):
                shell(f"timeout 60 sh -c 'until {tmux} capture-pane -p | grep -q \"{shown}\"; do sleep 0.1; done'")
                shell(f"{tmux} send-keys '{key}'")
        finally:
            shell(f"{tmux} kill-server || true")
        # Every other descriptor is closed for a job that inherits one.
        assert shell(f"{on} sh -c 'timeout 60 omview run -- sh -c \"echo three >&3\" 3>&1'") == "three\n"
        if os.access("/dev/fuse", os.W_OK):
            waits = "until [ $(uname -n) = node2 ]; do sleep 0.1; done; findmnt -no SOURCE /"
            shell(f"{on} omview run -d --name rooted --files home -- sh -c '{waits}'")
            shell(f"{on} omview migrate rooted node2")
            assert shell(f"{on} omview logs --follow rooted") == "omview-home\n"
    finally:
        shell(f"omview lab down {lab}")
    shell(f"omview serve --daemon; omview serve --stop; omview completion --remove; {uninstall}")
    shell(re.findall(r"^rm -rf ~.*", (PROJECT / "docs/reference/systems.md").read_text("utf-8"), re.MULTILINE)[0])
    assert (
        shell("find . -path ./.cache -prune -o -path ./run -prune -o -name 'omview*' -print -o -name _omview -print")
        == ""
    )
