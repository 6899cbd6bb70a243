"""Configures a lab's hosts as a cluster: names, addresses, environment, settings and keys."""

from __future__ import annotations

import os
import shutil
import sys
import time
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

import omcore
from omcore.common.paths import find_paths
from omcore.config import DEFAULT_PORT, parse_config
from omcore.errors import LabError
from omcore.forwarding import fuse
from omcore.host.sensors.node_limits import LAB_HOST

HOST_ROOT = LAB_HOST  # in each host, on its own tmpfs: everything that belongs to that host alone
COMMANDS = f"{HOST_ROOT}/bin"
ENGINE_LOG = f"{HOST_ROOT}/engine.log"
MAX_HOSTS = 100
COVERED = ("/tmp", "/run", "/dev/shm")  # each host has its own


class LabPlan(msgspec.Struct, frozen=True):
    """The specification of a lab, passed as JSON to the processes that build and run it."""

    name: str
    directory: str
    hosts: int
    engine_command: tuple[str, ...]  # (): `omview serve` with keys and settings
    environ: dict[str, str]
    cwd: str
    uid: int  # inside the hosts
    gid: int
    rootless: bool
    ip: str  # the `ip` program
    cpu: float | None = None
    memory_bytes: int | None = None
    settings: tuple[str, ...] = ()  # more lines for each config.toml
    cached: str = ""  # see `cached_view.py`
    varied: bool = False  # see `variety.py`
    own: tuple[str, ...] = ()  # see `own_disks.py`
    store: str = ""  # where those disks are

    @property
    def numbers(self) -> range:
        """Numbers of the hosts, from 1."""
        return range(1, self.hosts + 1)

    @property
    def command(self) -> tuple[str, ...]:
        """The command that runs as the engine of each host."""
        return self.engine_command or default_engine()


def host_name(number: int) -> str:
    """Return the name of a host."""
    return f"node{number}"


def host_address(number: int) -> str:
    """Return the address of a host on the lab's own switch; other labs have the same ones."""
    return f"10.77.0.{number}"


def host_uptime_s(number: int) -> int:
    """Return a host's uptime offset, so that uptimes differ as they do on real machines."""
    return number * 100_000


def default_engine() -> tuple[str, ...]:
    """Return the command that starts an engine from this installation."""
    if os.access(os.path.join(os.path.dirname(sys.executable), "omview"), os.X_OK):
        return ("omview", "serve")  # see `COMMANDS`
    return (sys.executable, "-m", "omview", "serve")


def host_environment(base: Mapping[str, str], name: str) -> dict[str, str]:
    """Return the environment of a lab host: `base`, with the host's own XDG directories.

    HOME stays, and with it CRIU and the programs' caches.  An adopted program would lose a cache below /run.
    """
    env = dict(base)
    for variable in ("TMPDIR", "OMVIEW_NAME", "PYTHONDONTWRITEBYTECODE"):
        env.pop(variable, None)
    for variable, folder in (
        ("XDG_STATE_HOME", "state"),
        ("XDG_RUNTIME_DIR", "run"),
        ("XDG_CONFIG_HOME", "config"),
    ):
        env[variable] = f"{HOST_ROOT}/{folder}"
    env["HOSTNAME"] = name
    # Only omview goes first.  Its Python, without the user's packages, is the last resort.
    places = COMMANDS, *(env.get("PATH") or os.defpath).split(":"), os.path.dirname(sys.executable)
    env["PATH"] = ":".join(dict.fromkeys(places))
    return env


def write_settings(plan: LabPlan, number: int, env: Mapping[str, str]) -> None:
    """Write a host's config.toml.  Called inside the host."""
    path = find_paths(env).config
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.write_text(_settings(plan, number))


def check_settings(plan: LabPlan) -> None:
    """Validate the lab's extra settings before anything is created.  Raises ConfigError or LabError."""
    if not plan.settings:
        return
    for line in plan.settings:
        if "\n" in line or "=" not in line:
            raise LabError(f"--set takes a line of config.toml, not {line!r}", "for example --set 'balance = true'")
    try:
        raw = tomllib.loads(_settings(plan, 1))
    except tomllib.TOMLDecodeError as error:
        lines = ", ".join(plan.settings)
        hint = "the lab itself sets name, listen, port and peers; put strings in quotes"
        raise LabError(f"these lines do not fit into the hosts' config.toml: {lines}", hint) from error
    parse_config(raw, "--set")


def _settings(plan: LabPlan, number: int) -> str:
    peers = ", ".join(f'"{host_address(other)}:{DEFAULT_PORT}"' for other in plan.numbers if other != number)
    own = (
        f'name = "{host_name(number)}"',
        f'listen = ["{host_address(number)}"]',
        f"port = {DEFAULT_PORT}",
        f"peers = [{peers}]",
    )
    lines = [*own, *plan.settings]
    if not fuse.may_mount() and not any(line.startswith("own_paths") for line in lines):
        lines.append('own_paths = ["/tmp", "/var/tmp"]')  # or no host could take another's jobs
    return "".join(f"{line}\n" for line in lines)


def engine_socket(env: Mapping[str, str]) -> str:
    """Return the path of a host's control socket, as seen inside the host."""
    return str(find_paths(env).socket)


def kept_directories(plan: LabPlan) -> tuple[str, ...]:
    """Return the directories that a lab host's private mounts must not hide: our code, Python, CRIU, HOME, the cwd."""
    criu = plan.environ.get("OMVIEW_CRIU", "")
    wanted = [
        sys.prefix,
        sys.base_prefix,
        str(Path(omcore.__file__).parents[1]),
        plan.environ.get("HOME", ""),
        plan.cwd,
        plan.cached,
        _tree_of(criu) if os.path.isabs(criu) else "",
    ]
    paths = {path for one in wanted if one for path in (os.path.abspath(one), os.path.realpath(one))}
    below = (path for path in paths if any(path.startswith(cover + "/") for cover in COVERED))
    return tuple(sorted(path for path in below if os.path.isdir(path)))


def _tree_of(program: str) -> str:
    """Return the prefix of PREFIX/root/usr/sbin/criu (it needs its libraries too), else the program's directory."""
    folder, marker, _ = program.partition("/root/usr/")
    return folder if marker else os.path.dirname(program)


def provision_states(directory: Path, names: Sequence[str]) -> None:
    """Make DIRECTORY/NAME for each name: the state of an engine that knows and trusts all the others.

    They are one machine, so its speed is measured once, and not by all engines at the same moment.  Costs the import
    of cryptography (about 30 MB): call it in a process that ends soon.
    """
    from omcore.host.sensors.speed import FILE, known_speed
    from omcore.keys.provision import provision

    states = [directory / name for name in names]
    provision(states, time.time())
    known_speed(states[0])
    for state in states[1:]:
        shutil.copy(states[0] / FILE, state / FILE)
