"""Loads and validates config.toml into one frozen value; every error explains what is allowed.

An empty or missing file is valid: every key has a default that works on a machine nobody configured.
"""

from __future__ import annotations

import difflib
import ipaddress
import os
import re
import tomllib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from omcore.common.text import NotText, decode
from omcore.errors import ConfigError
from omcore.types.leases import LEAST_WAIT_S, MOST_WAIT_S

DEFAULT_PORT = 4632  # unassigned at IANA (4622-4645 are); the next 13 are tried when it is taken
ENGINE_PORTS = 14
"""The number of ports from `port` upward, so that this many engines can share a machine."""
MOVE_PORTS = 19
MIB = 1024 * 1024

Name = Annotated[str, Meta(pattern=r"^([A-Za-z0-9]([A-Za-z0-9_.-]{0,62}[A-Za-z0-9])?)?$")]
Port = Annotated[int, Meta(ge=0, le=65535)]
Ports = Annotated[str, Meta(pattern=r"^(\d{1,5}(-\d{1,5})?)?$")]
NodeWord = Annotated[str, Meta(pattern=r"^(\*|\d{1,9}|[0-9A-Fa-f]{16,64})$")]
Days = Annotated[int, Meta(ge=0, le=3650)]
Count = Annotated[int, Meta(ge=0, le=4096)]
COMPRESS = ("off", "zstd", "auto")
Compress = Annotated[str, Meta(pattern="^(off|zstd|auto)$")]
Limit = Annotated[int, Meta(ge=0, le=1 << 50)]
Rate = Annotated[int, Meta(ge=0, le=1 << 50)]
FileBytes = Annotated[int, Meta(ge=0, le=1024 * 1024 * MIB)]
OwnPath = Annotated[str, Meta(pattern=r"^(/[^/\x00]+)+/?$", max_length=300)]
Invites = Annotated[str, Meta(pattern="^(members|keyholders)$")]
Share = Annotated[str, Meta(pattern="^(work|look)$")]
Seconds = Annotated[float, Meta(ge=0.2, le=60)]
Stale = Annotated[float, Meta(ge=0.5, le=3600)]
Nodes = Annotated[tuple[NodeWord, ...], Meta(max_length=4096)]
Alerts = Annotated[tuple[Annotated[str, Meta(max_length=400)], ...], Meta(max_length=64)]
Keys = dict[str, str | dict[str, str]]
Views = Annotated[str, Meta(pattern="^(full|names)$")]
Window = Annotated[int, Meta(ge=0, le=4096)]
Users = Annotated[
    tuple[Annotated[str, Meta(pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}\$?$")], ...], Meta(max_length=4096)
]
Leave = Annotated[float, Meta(ge=0, le=3600)]
Times = Annotated[float, Meta(ge=2, le=60)]
Level = Annotated[str, Meta(pattern="^(debug|info|warning|error)$")]


class GossipSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [gossip] table: how fresh metrics are, and how soon a node is lost.  Best kept equal on all nodes."""

    interval_s: Seconds = 1.0
    """Seconds between two messages with load figures, each to one node. Take 5 between sites."""
    window: Window = 0
    """Entries in such a message. 0 means an eighth of the nodes, at least 32 and at most 512."""
    stale_s: Stale = 3.0
    """Metrics younger than this never count as stale."""
    probe_s: Seconds = 1.0
    """Seconds between two checks whether a node is alive. Take 5 between sites."""
    suspicion: Times = 4.0
    """A silent node is lost after this many `probe_s`; it takes longer in clusters of over 10 nodes."""


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All settings of one engine; the defaults suit a user's engine that is not in a cluster."""

    name: Name = ""
    """The node's name; by default the host name. Digits, home, best, all, any and none get `node-` in front."""
    listen: tuple[str, ...] = ()
    """Addresses for other nodes; by default the private ones, once there is a second node."""
    port: Port = DEFAULT_PORT
    """The port for other nodes. If it is taken, the next free one is used. 0 means any."""
    move_ports: Ports = ""
    """Where images and files come in; by default 14 to 32 above `port`. If none is free, any is used."""
    peers: tuple[str, ...] = ()
    """Nodes to dial at the start, besides those remembered."""
    map: str = ""
    """A file with the nodes' addresses. A relative path starts in the directory of config.toml."""
    discover: bool = True
    """Look for members on the local network, once there is a second node."""
    share: Share = "work"
    """What other nodes may do here. With `look` they can only read metrics."""
    invites: Invites = "members"
    """Whose invitations and removals this keyholder signs. With `keyholders` only its own."""
    pass_days: Days = 0
    """Memberships that this keyholder signs expire after this many days, unless it renews them."""
    balance: bool = False
    """Move jobs automatically to less loaded nodes, unless `omview node` overrides this."""
    suspend_for_memory: bool = False
    """When memory runs out, suspend a job of this node; resume it when it fits again."""
    adopt: Annotated[str, Meta(pattern="^(manual|auto)$")] = "manual"
    """With `auto`, the engine also balances programs that nobody started as jobs."""
    adopt_users: Users = ()
    """The users whose programs are adopted automatically."""
    adopt_programs: tuple[str, ...] = ()
    """The programs that are adopted automatically."""
    alerts: Alerts = ()
    """Alert rules that the engine watches."""
    alerts_act: bool = False
    """Alert rules may lock and move jobs. Otherwise they only say what they would do."""
    on_end: Annotated[str, Meta(max_length=4000, pattern=r"^[^\x00]*$")] = ""
    """A command that is run when a detached job or a list of this home ends, fails or is lost."""
    guest_tasks: Limit = 0
    """Maximum processes and threads per guest. With a limit, an engine that cannot create cgroups takes no guests."""
    guest_memory: Limit = 0
    """Maximum memory per guest; a guest that exceeds it is killed. This also needs cgroups."""
    max_guests: Count | Literal["auto"] = "auto"
    """Maximum number of guests at a time. `auto` is two for each core, and at least 64."""
    guests: Users = ()
    """The users whose jobs are accepted from other nodes."""
    shutdown_s: Leave | Literal["auto"] = "auto"
    """How long jobs have to leave when the machine shuts down. `auto` is a minute, and more on a slow machine."""
    net: Annotated[str, Meta(pattern="^(host|home|none)$")] = "host"
    """The network of jobs that are started here without `--net`."""
    processor: Annotated[str, Meta(pattern="^(auto|any|common|own)$")] = "auto"
    """The processors that jobs may use if they are started here without `--processor`."""
    net_allow: Annotated[tuple[str, ...], Meta(max_length=1024)] = ()
    """Where jobs with `--net home` may connect; by default anywhere."""
    job_addresses: tuple[str, ...] = ()
    """Free addresses of the local network, for `omview run --net own`."""
    gossip: GossipSettings = GossipSettings()
    keys: Keys = {}
    """Custom key bindings for the app."""
    grant_sync: bool = False
    """An arriving job resumes only after a disk write. A crash in that moment then leaves no doubt."""
    move_rate: Rate = 0
    """How fast each move from here may send."""
    copy_ahead: bool = True
    """Copy a large job's memory to the destination while the job is still running."""
    compress: Compress = "off"
    """Compress memory on its way; with `auto` while that is faster."""
    log_level: Level = "info"
    """How much goes into engine.log."""
    homes: Nodes = ()
    """System engine: nodes whose users and jobs are taken here."""
    root_peers: Nodes = ()
    """System engine: nodes to and from which root's jobs move. Both must name the other."""
    remote_pull: bool = False
    """System engine: other nodes may order a job from here to any node, not only home or back after a drain."""
    may_host: Nodes = ()
    """System engine: nodes to which other nodes may move a job from here, even without `remote_pull`, and to which
    `adopt = "auto"` sends programs."""
    views: Views = "full"
    """System engine: users see others' command lines as /proc shows them, or only their names."""
    own_paths: Annotated[tuple[OwnPath, ...], Meta(max_length=64)] = ()
    """Directories that stay each node's own, such as a fast /scratch: guests here and jobs from here use the node's."""
    keep_files_bytes: FileBytes = 4096 * MIB
    """Room for files that came with guests. With 0 none are taken."""
    keep_log_bytes: FileBytes = 0
    """Cut each job's output to this much: its end and, above 1 MiB, its beginning. 0 keeps it whole."""
    keep_log_hours: Annotated[float, Meta(ge=0.01, le=87600)] = 24.0
    """How long a user's last 50 jobs are kept. Detached jobs stay at least 30 days."""
    checkpoint_files: FileBytes = 256 * MIB
    """Maximum size of the files open for writing that a checkpoint copies; above it, no checkpoint is taken."""
    users: Users = ()
    """System engine: accounts that may run programs although they are services or have no login shell."""
    user_share: Annotated[float, Meta(ge=0.01, le=1)] = 0.75
    """System engine: the fraction of the job slots and disk space left by other users that one user may take."""
    metrics: str = ""
    """Address and port that serve Prometheus metrics, without authentication; "" disables them."""
    gpus: bool = True
    """Read the graphics cards. That keeps NVIDIA's driver in use."""
    queue_gpus: Annotated[tuple[Count, ...], Meta(max_length=64)] | Literal["auto"] = "auto"
    """The cards that `run --gpus` hands out here; `auto` means all of NVIDIA's."""
    lend_idle_s: Annotated[float, Meta(ge=10, le=86400)] = 300.0
    """With `lend idle`: how long after the last key at a terminal this node takes guests again."""
    restart_after_s: Annotated[float, Meta(ge=LEAST_WAIT_S, le=MOST_WAIT_S)] = 300.0
    """This node's tasks, and its jobs with `--restart always`, start again when their node is silent for so long."""


ALLOWED = {
    "name": "letters, digits, '.', '_' and '-', at most 64 characters",
    "listen": 'a list of addresses, e.g. ["192.168.1.5", "fd00::5"]',
    "port": "a whole number from 0 to 65535",
    "move_ports": 'a port or a range of them, e.g. "5000-5020"; "": beside `port`',
    "peers": 'a list of "host:port", e.g. ["birch:4632"]',
    "map": 'the path of an openmosix.map, e.g. "/etc/openmosix.map"',
    "discover": "true or false",
    "share": '"work" or "look"',
    "invites": '"members" or "keyholders"',
    "pass_days": "a whole number of days from 0 (never) to 3650",
    "balance": "true or false",
    "suspend_for_memory": "true or false",
    "queue_gpus": '"auto", or a list of numbers as nvidia-smi shows them, e.g. [0, 2]',
    "lend_idle_s": "seconds from 10 to 86400",
    "restart_after_s": f"seconds from {LEAST_WAIT_S} to {MOST_WAIT_S}",
    "adopt": '"manual" or "auto"',
    "adopt_users": 'a list of user names, e.g. ["ana", "ben"]; none named: all ordinary users',
    "adopt_programs": 'a list of names of programs, e.g. ["blender"]; none named: all',
    "alerts": 'a list of at most 64 rules, e.g. ["load>4 for 60s -> notify"]',
    "alerts_act": "true or false",
    "on_end": 'a program and its arguments, e.g. "mail -s omview ana"',
    "keys": 'a table of ids and keys, e.g. job.lock = "L"; F12 in the app lists the ids',
    "guest_tasks": "a whole number from 0 up; 0: no limit",
    "guest_memory": "a whole number of bytes from 0 up; 0: no limit",
    "max_guests": '"auto", or a whole number from 0 to 4096',
    "guests": 'a list of user names, e.g. ["ana", "ben"]; none named: jobs of all are taken',
    "shutdown_s": '"auto", or seconds from 0 (jobs end with the machine) to 3600',
    "net": '"host", "home" or "none"',
    "processor": '"auto", "any", "common" or "own"',
    "net_allow": 'a list of addresses or networks, with ports or without, e.g. ["10.1.0.0/16", "10.2.0.5:22", "*:443"]',
    "job_addresses": 'a list of IPv4 addresses, ranges and networks, e.g. ["192.168.1.200-192.168.1.220"]',
    "gossip.interval_s": "seconds from 0.2 to 60",
    "gossip.window": "a whole number from 1 to 4096; 0: by the number of nodes",
    "gossip.stale_s": "seconds, at least twice interval_s, at most 3600",
    "gossip.probe_s": "seconds from 0.2 to 60",
    "gossip.suspicion": "a number from 2 to 60",
    "grant_sync": "true or false",
    "move_rate": "bytes a second, 65536 or more; 0: no limit",
    "copy_ahead": "true or false",
    "compress": '"off", "zstd" or "auto"',
    "log_level": '"debug", "info", "warning" or "error"',
    **dict.fromkeys(("homes", "root_peers", "may_host"), 'a list of numbers or keys of nodes, or ["*"] for all'),
    "users": 'a list of user names or numbers, e.g. ["backup", "998"]',
    "user_share": "a number from 0.01 to 1; 1: one user may take all",
    "remote_pull": "true or false",
    "metrics": 'an address with a port, e.g. "127.0.0.1:9633"',
    "gpus": "true or false",
    "views": '"full" or "names"',
    "own_paths": 'a list of absolute paths, e.g. ["/scratch"]',
    "keep_files_bytes": "a whole number of bytes from 0 up",
    "checkpoint_files": "a whole number of bytes from 0 up",
    "keep_log_hours": "hours from 0.01 to 87600",
    "keep_log_bytes": "a whole number of bytes from 0 up",
}
ALLOWED["gossip"] = "a table with some of the keys " + ", ".join(GossipSettings.__struct_fields__)
_WITH_NUMBERS = ("homes", "root_peers", "may_host", "users")
MOST_BYTES = MIB  # of config.toml
ENVIRONMENT = {"OMVIEW_NAME": "name", "OMVIEW_LOG_LEVEL": "log_level"}


def load_config(path: Path, environ: Mapping[str, str] | None = None) -> Config:
    """Read config.toml and the few variables that override it; a missing file gives the defaults.

    Raises ConfigError, one line that names file, key, value and what is allowed.
    """
    try:
        with open(path, "rb") as file:
            if len(data := file.read(MOST_BYTES + 1)) > MOST_BYTES:
                raise ConfigError(f"{path} is larger than {MOST_BYTES >> 20} MiB", "is it the right file?")
        raw = tomllib.loads(decode(data))
    except FileNotFoundError:
        raw = {}
    except NotText as error:
        raise ConfigError(f"{path}, {error}", "is it the right file?") from error
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{path} is not valid TOML: {error}", "fix that line, or move the file away") from error
    except (RecursionError, ValueError) as error:
        raise ConfigError(f"{path} has a value that is too long or too deeply nested", "remove that line") from error
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}", "is it a file of yours?") from error
    config = parse_config(raw, str(path))
    env = os.environ if environ is None else environ
    overrides = {key: env[variable] for variable, key in ENVIRONMENT.items() if env.get(variable)}
    return parse_config({**msgspec.to_builtins(config), **overrides}, "environment") if overrides else config


def parse_config(raw: Mapping[str, object], source: str) -> Config:
    """Validate a table of settings; error messages name `source` as its origin.  Raises ConfigError."""
    try:
        config = msgspec.convert({key: _numbers_as_words(key, value) for key, value in raw.items()}, Config)
    except msgspec.ValidationError as error:
        raise _explain(str(error), raw, source) from error
    if 0 < config.move_rate < 64 * 1024:
        raise _invalid(source, "move_rate", config.move_rate)
    for address in config.listen:
        if not _parses(ipaddress.ip_address, address.partition("%")[0]):
            raise _invalid(source, "listen", address, "an address")
    for peer in config.peers:
        if not _valid_host(peer):
            hint = 'for example "birch:4632" or "[fd00::5]:4632"'
            raise ConfigError(f"{source}: peers: peer {peer!r} is not host:port", hint)
    if config.metrics and not _parses(ipaddress.ip_address, _valid_host(config.metrics)):
        raise _invalid(source, "metrics", config.metrics)
    first, last = _ends(config.move_ports or "1")
    if not 0 < first <= last < 65536:
        raise _invalid(source, "move_ports", config.move_ports, "a range of ports")
    for word in config.job_addresses:
        if not _parses(address_range, word):
            raise _invalid(source, "job_addresses", word, "an IPv4 address, range or network")
    for word in config.net_allow:
        if not _parses(allow_rule, word):
            raise _invalid(source, "net_allow", word, "an address or network")
    gossip = config.gossip
    if gossip.stale_s < 2 * gossip.interval_s:
        raise ConfigError(
            f"{source}: gossip.stale_s = {gossip.stale_s:g} is not allowed with gossip.interval_s = "
            f"{gossip.interval_s:g}: every figure would be stale",
            f"gossip.stale_s takes {ALLOWED['gossip.stale_s']}",
        )
    return config


def _numbers_as_words(key: str, value: object) -> object:
    """Accept the numbers of nodes and users without quotes."""
    if key in _WITH_NUMBERS and isinstance(value, list):
        return [str(item) if type(item) is int and 0 <= item < 2**32 else item for item in value]
    return value


def move_ports(config: Config) -> range:
    """Return the ports for incoming job transfers; empty means any port, which is the default when `port` is 0."""
    if config.move_ports:
        first, last = _ends(config.move_ports)
        return range(first, last + 1)
    first = config.port + ENGINE_PORTS
    return range(first, min(first + MOVE_PORTS, 65536)) if config.port else range(0)


def open_ports(config: Config, listening: Sequence[str] = ()) -> str:
    """Return the TCP ports that the firewall must allow, e.g. "4632-4664" or "4632,5000-5020"; "" if unpredictable.

    `listening`: the engine's actual "host:port" addresses, since another engine may have taken `port`.
    """
    moves = move_ports(config)
    if not config.port or not moves:
        return str(config.port or "")
    if moves.start == config.port + ENGINE_PORTS:
        return f"{config.port}-{moves[-1]}"
    own = listening[0].rpartition(":")[2] if listening else config.port
    return f"{own},{config.move_ports}"


def _ends(ports: str) -> tuple[int, int]:
    first, _, last = ports.partition("-")
    return int(first), int(last or first)


def _valid_host(peer: str) -> str:
    """Return the host if a setting is a well-formed "host:port" or "[v6]:port" with a port above 0; else ""."""
    found = re.fullmatch(r"(?:\[([0-9A-Fa-f:.]+)\]|([A-Za-z0-9_.-]+)):(\d{1,5})", peer)
    return (found[1] or found[2]) if found and 0 < int(found[3]) < 65536 else ""


def address_range(word: str) -> tuple[int, int]:
    """Return the first and last host of "10.0.0.5", "10.0.0.5-10.0.0.9" or "10.0.0.0/28".  Raises ValueError."""
    if "/" in word:
        network = ipaddress.IPv4Network(word.strip())
        first, last = int(network.network_address), int(network.broadcast_address)
        return (first, last) if network.prefixlen > 30 else (first + 1, last - 1)
    low, _, high = word.partition("-")
    first, last = int(ipaddress.IPv4Address(low.strip())), int(ipaddress.IPv4Address((high or low).strip()))
    if last < first:
        raise ValueError("the last address is below the first")
    return first, last


def allow_rule(word: str) -> tuple[ipaddress.IPv4Network | ipaddress.IPv6Network | None, range]:
    """Return the network (None: any) and ports of "10.0.0.0/8", "[fd00::5]:22" or "*:8000-8099". Raises ValueError."""
    found = re.fullmatch(r"(\[.*\]|[^:]*):(\d{1,5}(?:-\d{1,5})?)", word)
    where, (first, last) = (found[1], _ends(found[2])) if found else (word, (0, 65535))
    if not first <= last < 65536:
        raise ValueError("no range of ports")
    return None if where == "*" else ipaddress.ip_network(where.strip("[]")), range(first, last + 1)


def _explain(complaint: str, raw: Mapping[str, object], source: str) -> ConfigError:
    unknown = re.search(r"unknown field `(.*?)`", complaint)
    if unknown:
        where = re.search(r"at `\$\.(\w+)`", complaint)
        table = f"{where[1]}." if where else ""
        known = [key.removeprefix(table) for key in ALLOWED if key.startswith(table)]
        known = [key for key in known if "." not in key]
        near = difflib.get_close_matches(unknown[1], known, n=1)
        hint = f"did you mean {table}{near[0]}?" if near else "known keys: " + ", ".join(table + key for key in known)
        return ConfigError(f"{source}: there is no key {_short(table + unknown[1])}", hint)
    where = re.search(r"at `\$\.((?:gossip\.)?\w+)", complaint)
    key = where[1] if where else ""
    value: object = raw
    for part in key.split("."):
        value = value.get(part) if isinstance(value, Mapping) else None
    return _invalid(source, key, value)


def _invalid(source: str, key: str, value: object, expected: str = "allowed") -> ConfigError:
    text = f"{source}: {key} = {_short(value)} is not {expected}"
    return ConfigError(text, f"{key} takes {ALLOWED.get(key, 'something else')}")


def _parses(parse: Callable[[str], object], text: str) -> bool:
    try:
        parse(text)
    except ValueError:
        return False
    return True


def _short(value: object) -> str:
    text = ascii(value)
    return text if len(text) <= 60 else text[:57] + "..."
