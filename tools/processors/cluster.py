"""omview on the nodes: the source of the working tree, and one account's engines as a cluster."""

from __future__ import annotations

import contextlib
import hashlib
import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tools.machines import qemu
from tools.machines.installed import PROJECT
from tools.processors import measures, nodes
from tools.processors.image import SOURCE
from tools.processors.nodes import SHARED

_PORTS = {"ana": 4632, "root": 4732}
_SETTINGS = "discover = false\ngpus = false\n[gossip]\ninterval_s = 3.0\nstale_s = 30.0\nprobe_s = 3.0\nsuspicion = 8.0"
"""Idle guests shall cost little, and busy ones not count as lost."""


def copy_working_tree() -> None:
    """Start x, and take the source as it is now."""
    nodes.start("x")
    for package in ("omcore", "omview"):
        shutil.rmtree(SHARED / "source" / package, ignore_errors=True)
        shutil.copytree(PROJECT / package, SHARED / "source" / package, ignore=shutil.ignore_patterns("__pycache__"))
    _pack()


def build_victims() -> None:
    """Compile the programs of the cases."""
    shutil.copytree(Path(__file__).with_name("victims"), SHARED / "victims", dirs_exist_ok=True)
    nodes.run("x", "make -s -j2 -C /srv/victims && chmod -R a+rX /srv/victims", "root")


def make_measures_removable() -> None:
    """Change the source that `form` gives to the nodes from now on."""
    measures.make_removable(SHARED / "source")
    _pack()


def form(names: str, user: str = "ana") -> None:
    """Have x and these guests run the packed source, in the cluster of this account."""
    _serve("x", user)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: _serve(node, user), names))
    for node in sorted(set(names) - states(user).keys()):
        token = nodes.run("x", "omview invite 2>/dev/null", user).split()[-1]
        nodes.run(node, f"echo {token} | omview join -", user)
    qemu.until("all nodes are up", nodes.PATIENCE_S, lambda: {(node, "up") for node in names} <= states(user).items())


@contextlib.contextmanager
def of_root(names: str) -> Iterator[None]:
    """Have a second cluster for a while.  Even an idle engine takes a seventh of a guest."""
    try:
        form(names, "root")
        yield
    finally:
        for node in names:
            nodes.tries(node, "omview serve --stop", "root")
            _version_note(node, "root").unlink(missing_ok=True)


def feign_reboot(node: str, pod: int) -> None:
    """End the engine and a pod, and start an engine without runtime files.  A true reboot would take minutes."""
    nodes.run(node, f"omview serve --stop && kill -KILL {pod} && rm -r /run/user/1000/omview && omview serve --daemon")
    form(node)


def states(user: str = "ana") -> dict[str, str]:
    """The state of each member, as x sees it."""
    return {node["name"]: node["state"] for node in json.loads(nodes.run("x", "omview nodes --json", user))}


def _pack() -> None:
    """Compile on x, where that is not emulated."""
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in sorted(SHARED.glob("source/**/*.py"))))
    (SHARED / "source/version").write_text(digest.hexdigest())
    nodes.run("x", f"/opt/venv/bin/python -m compileall -q -j2 -d {SOURCE} /srv/source", "root")
    nodes.run("x", "tar -c --mode=a+rX -f /srv/source.tar -C /srv/source .", "root")


def _version_note(node: str, user: str) -> Path:
    """It exists while that engine runs."""
    return nodes.RUNNING / f"{node}.{user}.version"


def _serve(node: str, user: str) -> None:
    version, note = (SHARED / "source/version").read_text(), _version_note(node, user)
    if note.exists() and note.read_text() == version:
        return
    nodes.start(node)
    unpack = f"cmp -s {{/srv/source,{SOURCE}}}/version || tar -b 2048 -xf /srv/source.tar -C {SOURCE}"
    nodes.run(node, unpack, "root")
    nodes.run(node, f"echo 'port = {_PORTS[user]}\n{_SETTINGS}' >.config/omview/config.toml", user)
    nodes.run(node, f"omview serve {'--restart' if note.exists() else '--daemon'}", user)
    note.write_text(version)
