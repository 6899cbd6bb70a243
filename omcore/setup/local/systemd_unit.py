"""The text of the engine's systemd unit.  Pure.

Jobs inherit the restrictions of the engine's service.  So the unit denies the
engine only what no job may need.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Mapping, Sequence

MARK = "# Written by `omview service install`; `omview service remove` takes it away."
NAME = "omview.service"
SUBGROUPS_FROM = 254  # the version of systemd
_HOST = "ConditionHost=|"
_PICK = 'while [ "$1" != "$0" ]; do shift 2; done; omview_python=$2; while [ "$1" != -- ]; do shift; done; shift'
_BY_HOST = ("/bin/sh", "-c", f'{_PICK}; exec "$omview_python" "$@"')
"""Its arguments are this machine's ID, pairs of an ID and a Python, "--", and the arguments for that Python."""

_SYSTEM = """{mark}
[Unit]
Description=omview, the engine of all users of this machine
# What is after these ends before them: jobs leave by the network, a private one too.
After=network.target network-online.target tailscaled.service wg-quick@wg0.service nss-user-lookup.target
After=remote-fs.target

[Service]
Type=exec
ExecStart={command}
Restart=on-failure
RestartSec=2

# The files of openMosix, in /run/omview/hpc.  "+": mounting takes a right that the engine has not.  "-": it may fail.
ExecStartPost=-+{mount}
# That command waits for the engine and has a limit of its own.  systemd's would kill the engine of a slow machine.
TimeoutStartSec=infinity

# Where the machine goes down its jobs leave first; it says itself how much time it needs (shutdown_s).
ExecStop={drain}
NotifyAccess=exec

# The jobs are in pods that outlive the engine, and their records are in its runtime directory.
KillMode=process
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
StateDirectory=omview
StateDirectoryMode=0700
RuntimeDirectory=omview
RuntimeDirectoryMode=0755
RuntimeDirectoryPreserve=yes
CacheDirectory=omview
CacheDirectoryMode=0755
ConfigurationDirectory=omview
UMask=0077

# To act as its users; to see their programs whole; to save those that run already.  All else it does as one of them.
CapabilityBoundingSet={capabilities}
AmbientCapabilities=
NoNewPrivileges=yes

# Nothing below may be tightened with what systemd does by a system call filter (SystemCallFilter=,
# RestrictAddressFamilies=, RestrictNamespaces=, PrivateDevices=, ProtectKernelModules=, LockPersonality= and so on):
# jobs would inherit it, and CRIU cannot save a filtered program without root.  ProtectKernelTunables= and ProtectProc=
# would keep pods from mounting their own /proc.  ProtectSystem=, ProtectHome=, PrivateTmp= and whatever else gives it a
# mount namespace of its own would hide the machine's programs from it: CRIU saves only what shares its own, so nothing
# that runs already could be adopted, and jobs of root could not change the system.
KeyringMode=private
LimitCORE=0:infinity
LimitNOFILE=8192:524288

[Install]
WantedBy=multi-user.target
"""

_USER = """{mark}
[Unit]
Description=omview, the engine of your own

[Service]
Type=exec
ExecStart={command}
Restart=on-failure
RestartSec=2

# Where your last session here ends, or the machine goes down, jobs leave first (shutdown_s).
ExecStop={drain}
NotifyAccess=exec

# The jobs are in pods that outlive the engine.
KillMode=process
Delegate=yes
OOMPolicy=continue
TasksMax=infinity
NoNewPrivileges=yes
LimitCORE=0:infinity
LimitNOFILE=8192:524288

[Install]
WantedBy=default.target
"""


def system_unit(python: str, capabilities: Iterable[str]) -> str:
    """Return the unit of an engine for all users.  `capabilities` are lower-case names without "cap_"."""
    names = " ".join(f"CAP_{name.upper()}" for name in capabilities)
    mount = _omview(python, True, "proc", "mount", "--system")
    return _SYSTEM.format(mark=MARK, mount=mount, capabilities=names, **_commands(python, system=True))


def user_unit(python: str) -> str:
    """Return the unit of a user's own engine."""
    return _USER.format(mark=MARK, **_commands(python, system=False))


def shared_unit(pythons: Mapping[str, str]) -> str:
    """Return the unit of a user's own engine for hosts that share a home: the Python of each, by its machine ID."""
    first, *others = dict.fromkeys(pythons.values())
    unit = with_hosts(user_unit(first), pythons)
    if not others:
        return unit
    pairs = [word for pair in sorted(pythons.items()) for word in pair]
    return unit.replace(f"={quoted([first])} ", f"={quoted(_BY_HOST)} %m {quoted(pairs)} -- ")


def pythons_of(unit: str) -> dict[str, str]:
    """Return the Python with which each host starts a user's unit, by machine ID; none if that is unreadable."""
    found = re.search(r"^ExecStart=(.+)", unit, re.MULTILINE)
    try:
        words = [word.replace("%%", "%").replace("$$", "$") for word in shlex.split(found[1] if found else "")]
        if words[:1] != [_BY_HOST[0]]:
            return dict.fromkeys(hosts_of(unit), words[0])
        pairs = words[len(_BY_HOST) + 1 : words.index("--")]
        return dict(zip(pairs[::2], pairs[1::2], strict=True))
    except ValueError, IndexError:
        return {}


def with_subgroup(unit: str, name: str) -> str:
    """Have the engine start in a subgroup: a control group with processes of its own hands no limits on to guests."""
    return unit.replace("Delegate=yes\n", f"Delegate=yes\nDelegateSubgroup={name}\n")


def hosts_of(unit: str) -> set[str]:
    """Return the machine IDs on which a unit starts; empty if it starts on all that share the home directory."""
    return {line.removeprefix(_HOST) for line in unit.splitlines() if line.startswith(_HOST)}


def with_hosts(unit: str, hosts: Iterable[str]) -> str:
    """Have a unit start on these hosts only."""
    unit = "".join(line for line in unit.splitlines(keepends=True) if not line.startswith(_HOST))
    return unit.replace("[Unit]\n", "[Unit]\n" + "".join(f"{_HOST}{host}\n" for host in sorted(hosts)), 1)


def command_line(python: str, system: bool) -> str:
    """Return the command for ExecStart=.  Root's own Python reads no files of users."""
    return _omview(python, system, "serve", *(["--system"] if system else []))


def _commands(python: str, system: bool) -> dict[str, str]:
    drain = _omview(python, system, "service", "drain", "--system" if system else "--user")
    return {"command": command_line(python, system), "drain": drain}


def _omview(python: str, system: bool, *words: str) -> str:
    # A user's service starts in the home directory, whose Python files must not hide our modules.
    return quoted([python, "-I" if system else "-P", "-c", "from omview.__main__ import main; main()", *words])


def quoted(words: Sequence[str]) -> str:
    """Quote a command line for systemd."""
    return " ".join(_word(word) for word in words)


def _word(word: str) -> str:
    word = word.replace("%", "%%").replace("$", "$$")
    if word and all(char.isalnum() or char in "-_./%$+=:@" for char in word):
        return word
    return '"' + word.replace("\\", "\\\\").replace('"', '\\"') + '"'
