"""Guard rails of adopting: each process that is not to be touched, with its reason."""

from __future__ import annotations

import os
import struct
from pathlib import Path
from typing import Any

import pytest

from omcore.adoption.adoption_rules import Adopter, guard, replaceable
from omcore.adoption.balancer_rules import why_not_adopted
from omcore.adoption.image import describe
from omcore.adoption.pod_image import relay_state
from omcore.capture.outsider import join_pod
from omcore.capture.saved_streams import SavedStream
from omcore.config import Config
from omcore.host.linux.net.sockets import Sock
from omcore.preflight.file_positions import SharedPosition
from omcore.preflight.job_facts import Findings, Holding
from omcore.preflight.surroundings import PipePeer, StreamTarget, Surroundings
from omcore.types import replace

ENGINE = Adopter(pid=700, uid=0, arch="x86_64", has_criu=True)
TTY = StreamTarget("tty", "/dev/pts/3", 6, "8803:1a")
PIPE, OTHER_PIPE = StreamTarget("pipe", "pipe:[50]", 50), StreamTarget("pipe", "pipe:[51]", 51)


def surroundings(**more: Any) -> Surroundings:
    usual: dict[str, Any] = {
        "pid": 4242,
        "alive": True,
        "name": "sleep",
        "command": ("sleep", "1000"),
        "state": "S",
        "ppid": 4000,
        "session": 4000,
        "group": 4242,
        "tty": 34819,
        "tty_group": 4242,
        "uids": (0, 0, 0, 0),
        "users": (0,),
        "pids": (4242,),
        "exe": "/usr/bin/sleep",
        "ends": (TTY, TTY, TTY),
        "group_path": "/user.slice",
    }
    return Surroundings(**(usual | more))


def codes(found: Surroundings, adopter: Adopter = ENGINE, container: bool = False) -> list[str]:
    checks = list(guard(found, adopter, container))
    assert all(check.fatal and check.text for check in checks)
    return [check.code for check in checks]


def test_an_ordinary_program_may_be_adopted() -> None:
    assert codes(surroundings()) == []
    assert list(replaceable(surroundings(), Findings(4242))) == []


@pytest.mark.parametrize(
    ("code", "more"),
    [
        ("init", {"pid": 1}),
        ("kernel", {"kernel": True}),
        ("gone", {"alive": False}),
        ("session_leader", {"session": 4242, "tty": 0x401}),
        ("session", {"session": 0}),
        ("engine", {"pid": 700, "pids": (700,)}),
        ("engine", {"pids": (4242, 700)}),
        ("engine", {"ppid": 700}),
        ("engine", {"name": "omview-deputy"}),
        ("engine", {"command": ("/usr/bin/python3", "-P", "-m", "omview", "serve")}),
        ("engine", {"command": ("/root/.local/bin/omview", "run", "--", "top")}),
        ("sshd", {"name": "sshd-session"}),
        ("sshd", {"name": "x", "exe": "/usr/sbin/sshd"}),
        ("container", {"foreign": ("mnt", "pid")}),
        ("apart", {"apart": ("mnt",)}),
        ("container", {"group_path": "/system.slice/docker-4711.scope", "foreign": ()}),
        ("unreadable", {"unreadable": True}),
        ("other_user", {"users": (0, 1000)}),
    ],
)
def test_who_is_left_alone(code: str, more: dict[str, Any]) -> None:
    assert codes(surroundings(**more))[0] == code


SHELLS = [
    {"session": 4242, "controls_jobs": True},
    {"session": 4242, "command": ("-tcsh",)},
    {"parent": "omview-shell", "eldest": True},
    {"name": "zsh", "controls_jobs": True},
]


@pytest.mark.parametrize("more", SHELLS)
def test_a_shell_moves_only_if_its_user_accepts_that(more):
    shell = surroundings(**more)
    assert codes(shell) == []
    assert [check.code for check in replaceable(shell, Findings(4242)) if check.loss] == ["shell"]
    assert why_not_adopted(shell, Config(), "ana", ordinary=True) == "it is the shell of a terminal"


@pytest.mark.parametrize("more", [{"name": "bash"}, {"session": 4242}, {"controls_jobs": True}])
def test_a_script_or_the_program_of_a_window_is_no_shell(more):
    assert list(replaceable(surroundings(**more), Findings(4242))) == []


def test_a_command_never_takes_the_shell_into_which_it_was_typed():
    shell = surroundings(**SHELLS[0])
    assert codes(shell, replace(ENGINE, asker=77, asker_session=4242)) == ["asker"]
    assert codes(shell, replace(ENGINE, asker=77, asker_session=70)) == []


@pytest.mark.parametrize(
    ("more", "at_prompt"),
    [
        ({"name": "bash", "takes_keys": True, "edits_line": True, "pids": (4242, 4243)}, True),
        ({"name": "bash", "takes_keys": True}, False),
        ({"name": "bash"}, False),
        ({"name": "dash"}, True),
        ({"name": "dash", "pids": (4242, 4243)}, False),
        ({"name": "dash", "state": "R"}, False),
    ],
)
def test_a_shell_that_waits_for_anything_but_a_command_is_not_at_its_prompt(more, at_prompt):
    shell = surroundings(**{**SHELLS[0], "state": "S", "group": 4242, "tty_group": 4242, **more})
    assert ("at_prompt" in [check.code for check in replaceable(shell, Findings(4242))]) == at_prompt


def test_an_editor_of_a_file_called_omview_is_no_engine() -> None:
    assert codes(surroundings(command=("vim", "omview"))) == []
    assert codes(surroundings(command=("python3", "serve.py", "omview"))) == []


def test_output_into_a_file_is_a_loss_only_if_that_travels() -> None:
    def losses(path):
        ends = (StreamTarget("null", "/dev/null"), StreamTarget("file", path), StreamTarget("null", "/dev/null"))
        return [check.code for check in replaceable(surroundings(ends=ends), Findings(4242)) if check.loss]

    assert (losses("/home/ana/log"), losses("/tmp/log")) == ([], ["stdio_file"])


def test_what_the_engine_cannot_do() -> None:
    assert codes(surroundings(), replace(ENGINE, uid=1000)) == ["other_user"]
    assert codes(surroundings(), replace(ENGINE, arch="riscv64")) == ["arch"]
    assert codes(surroundings(), replace(ENGINE, has_criu=False)) == ["no_criu"]
    assert codes(surroundings(), replace(ENGINE, lacks=("CAP_SYS_PTRACE",))) == ["no_capability"]
    assert codes(surroundings(), replace(ENGINE, asker=4242)) == ["asker"]


@pytest.mark.parametrize(
    ("program", "engine", "refusals"),
    [
        ({}, {}, []),
        ({}, {"scope": 1}, ["yama"]),
        ({}, {"scope": 1, "has_ancestor": True}, []),
        ({}, {"scope": 2, "has_ancestor": True}, ["no_root"]),
        ({"groups": (20, 27)}, {}, ["groups"]),
        ({"gid": 20}, {}, ["groups"]),
        ({"groups": ()}, {}, []),
        ({"parent_closed": True, "parent": "sshd"}, {}, []),
        ({"parent_closed": True, "parent": "su"}, {}, ["parent"]),
        ({"parent_closed": True, "parent_session": 9, "session": 9}, {}, ["parent"]),
    ],
)
def test_what_an_ordinary_user_adopts(program, engine, refusals):
    own = surroundings(uids=(1000,) * 4, users=(1000,), gid=1000, groups=(20,))
    adopter = replace(ENGINE, uid=1000, groups=(1000, 20), **engine)
    assert codes(replace(own, **program), adopter) == refusals


def test_members_of_containers_only_when_they_are_meant() -> None:
    member = surroundings(group_path="/system.slice/docker-4711.scope")
    assert codes(member, container=True) == []
    assert codes(member, replace(ENGINE, group_path=member.group_path)) == []  # the engine is in it, too
    assert codes(surroundings(foreign=("pid",)), container=True) == ["container"]


@pytest.mark.parametrize(
    ("code", "more"),
    [
        ("stopped", {"state": "t"}),
        ("bits32", {"bits32": True}),
        ("seccomp", {"seccomp": True}),
        ("limit", {"limits": (("RLIMIT_AS", 1 << 20),)}),
        ("stdio", {"ends": (TTY, StreamTarget("other", "socket:[9]"), TTY)}),
        ("terminal", {"terminals": ("/dev/pts/9",)}),
        ("fifo", {"fifos": (("/tmp/fifo", "cat 9"),)}),
        ("pipe", {"ends": (PIPE, TTY, TTY), "both": (50,)}),
        ("pipe_outside", {"outside": {77: [PipePeer(9, "cat", True)]}}),
        ("output_turns", {"turns": (SharedPosition("/tmp/log", "bash 9", reads=False),)}),
    ],
)
def test_where_no_deputy_can_stand(code: str, more: dict[str, Any]) -> None:
    assert [check.code for check in replaceable(surroundings(**more), Findings(4242)) if check.fatal] == [code]


def test_what_cannot_be_twice_for_a_moment() -> None:
    found = Findings(4242, locks=[Holding("sleep 4242", "/tmp/lock")])
    found.sockets.append(Sock("sleep 4242", "unix", local="@door"))
    found.sockets.append(Sock("sleep 4242", "tcp", "listen", "0.0.0.0:80", port=80))
    found.directories.append("/run/daemon")
    checks = list(replaceable(surroundings(), found))
    assert [check.code for check in checks] == ["socket", "socket_file", "port", "run_private"]
    assert [check.fatal for check in checks] == [True, False, False, True]  # ports are shared
    assert all(check.hint for check in checks)
    inner = Findings(4242, sockets=[Sock("sleep 4242", "unix", "connected")])
    assert list(replaceable(surroundings(), inner)) == []


def test_a_neighbour_in_a_pipeline_is_fine() -> None:
    middle = surroundings(
        ends=(PIPE, OTHER_PIPE, TTY), outside={50: [PipePeer(8, "seq", False)], 51: [PipePeer(9, "cat", True)]}
    )
    assert list(replaceable(middle, Findings(4242))) == []
    assert (middle.tty_fds, middle.pipe_fds) == ((2,), (0, 1))


def test_two_streams_of_one_pipe_are_one() -> None:
    both = surroundings(ends=(StreamTarget("null", "/dev/null"), PIPE, PIPE))
    assert both.pipe_fds == (1,)
    relay = relay_state([], describe(both, ""))
    assert relay.inodes == [0, 50, 0]
    assert relay.streams == {"out": SavedStream(0, b"", False), "err": SavedStream(0, b"", True)}
    assert relay.eof_at == 0
    assert relay.pty is None


def test_output_to_a_file_of_others_goes_through_a_pipe() -> None:
    log = StreamTarget("output", "/tmp/log", 60, "tmp/log")
    siblings = surroundings(ends=(StreamTarget("null", "/dev/null"), log, log))
    assert list(replaceable(siblings, Findings(4242))) == []
    assert relay_state([], describe(siblings, "")).inodes == [0, "tmp/log", 0]


def entry(pid: int, group: int, session: int) -> bytes:
    made = b"".join(
        bytes((number << 3,)) + varint(value) for number, value in ((1, pid), (2, 1), (3, group), (4, session))
    )
    made += bytes((5 << 3,)) + varint(pid)
    return struct.pack("<I", len(made)) + made


def varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes((*out, value))


def test_an_image_gets_the_session_of_a_pod(tmp_path: Path) -> None:
    def own_session(tree: bytes, root: int, session: int, group: int) -> bytes:
        (tmp_path / "pstree.img").write_bytes(tree)
        images = os.open(tmp_path, os.O_RDONLY)
        try:
            join_pod(images, root, session, group)
        finally:
            os.close(images)
        return (tmp_path / "pstree.img").read_bytes()

    head = b"8 bytes!"
    tree = head + entry(4242, 4100, 4000) + entry(4243, 4100, 4000) + entry(4300, 4300, 4300)
    wanted = head + entry(4242, 4242, 1) + entry(4243, 4242, 1) + entry(4300, 4300, 4300)
    assert own_session(tree, 4242, 4000, 4100) == wanted
    led = head + entry(4242, 4242, 4242)
    assert own_session(led, 4242, 4242, 4242) == led  # its own session stays
    with pytest.raises(ValueError, match="cut off"):
        own_session(tree[:-3], 4242, 4000, 4100)
