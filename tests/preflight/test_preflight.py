"""Real processes of every kind that can or cannot move."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from omcore.host.linux.proc import tree
from omcore.preflight import findings
from omcore.preflight.findings import read_sockets
from omcore.preflight.job_facts import Task
from omcore.preflight.needs import NeededFile, differs, still
from omcore.preflight.preflight import Findings, Needs, check_needs, examine, fate_of_connections, judge, needs_of
from omcore.preflight.table import row_of
from omcore.types import Movable, replace
from tests.support.waiting import wait_for

pytestmark = pytest.mark.io

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="makes namespaces as root")

Start = Callable[..., int]
WAIT = "print(os.getpid(), flush=True); signal.pause()"


@pytest.fixture
def start() -> Iterator[Start]:
    """Start a program, wait until it has said that it is ready, give its PID; all ends with the test."""
    running: list[subprocess.Popen[bytes]] = []

    def launch(code: str, *prefix: str) -> int:
        source = "import os,sys,socket,signal,ctypes,mmap,threading,time\n" + code
        process = subprocess.Popen(
            [*prefix, sys.executable, "-c", source],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
        running.append(process)
        assert process.stdout is not None
        assert process.stdout.readline().strip(), "it did not get ready"
        return process.pid

    yield launch
    for process in running:
        for pid in reversed(tree(process.pid)):
            os.kill(pid, signal.SIGKILL)
    for process in running:  # only now: a traced process ends after its tracer
        process.communicate()


def codes(findings: Findings, fatal: bool = True) -> set[str]:
    return {check.code for check in judge(findings)[1] if check.fatal == fatal}


def text(findings: Findings, code: str) -> str:
    return next(check.text for check in judge(findings)[1] if check.code == code)


def test_plain_python_can_move(start: Start, tmp_path: Path) -> None:
    pid = start(f"os.chdir({str(tmp_path)!r}); threading.Thread(target=signal.pause).start();" + WAIT)
    found = examine(pid)
    answer, checks = judge(found)
    assert answer is Movable.YES, checks
    assert [check.code for check in checks] == ["tree"]
    assert found.threads == 2
    assert found.rss_bytes > 1_000_000
    assert found.directories == [str(tmp_path)]
    libc = next(mapped for mapped in found.mapped if "/libc.so" in mapped.path or "ld-musl" in mapped.path)
    assert libc.build_id
    assert libc.size == os.stat(libc.path).st_size


def test_a_pipeline_is_one_tree(start: Start) -> None:
    pid = start(
        "import subprocess; p = subprocess.Popen(['sh', '-c', 'echo up; sleep 60 | cat | cat'], stdout=-1);"
        "p.stdout.readline(); print('ok', flush=True); signal.pause()"
    )
    # each is a "sh" until it has exec'd
    wait_for(lambda: names(pid) == ["cat", "cat", "sh", "sleep"], complaint=lambda: names(pid))
    assert judge(examine(pid))[0] is Movable.YES


def names(pid: int) -> list[str]:
    return sorted(task.name for task in examine(pid).tasks if task.pid != pid)


def await_tasks(pid: int, count: int) -> None:
    wait_for(lambda: len(examine(pid).tasks) >= count)


def test_a_process_that_is_gone() -> None:
    process = subprocess.Popen(["true"])
    process.wait()
    answer, checks = judge(examine(process.pid))
    assert answer is Movable.NO
    assert checks[0].code == "gone"


def test_a_process_that_ends_amid_its_examination(monkeypatch) -> None:
    with subprocess.Popen(["sleep", "60"]) as process:

        def read_late(found, pids):
            process.kill(), process.wait()
            return Path(f"/proc/{pids[0]}/mountinfo").read_bytes()

        monkeypatch.setattr(findings.unopened_paths, "add_watched", read_late)
        assert [(one.code, one.text) for one in judge(examine(process.pid))[1]] == [("gone", "it has ended")]


def test_a_listener_may_move_and_says_so(start: Start) -> None:
    pid = start("s = socket.create_server(('127.0.0.1', 0));" + WAIT)
    found = examine(pid)
    (sock,) = (s for s in found.sockets if s.kind == "tcp")
    assert (sock.state, sock.local) == ("listen", f"127.0.0.1:{sock.port}")
    assert judge(found)[0] is Movable.LOSS
    assert codes(found, fatal=False) == {"tree", "tcp_listen"}
    # The port is taken here, of course: by the job itself.
    assert [c.code for c in check_needs(needs_of(found))] == ["port_taken"]


def test_datagrams_need_the_address_and_the_port(start: Start) -> None:
    pid = start(
        "s = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(3)]; s[0].bind(('127.0.0.1', 0));"
        " s[1].connect(s[0].getsockname());" + WAIT
    )
    needs = needs_of(examine(pid))
    assert [host for host, _ in needs.datagrams] == ["127.0.0.1"] * 2  # the third has no address yet
    assert [c.code for c in check_needs(needs)] == ["port_taken"] * 2  # by itself
    elsewhere = replace(needs, datagrams=(("192.0.2.1", 5000), ("2001:db8::1", 5000), ("nonsense", 5000)))
    assert [c.text for c in check_needs(elsewhere) if c.fatal] == [
        f"It has a UDP socket with the address {address}, which this node does not have"
        for address in ("192.0.2.1", "2001:db8::1")
    ]


def test_an_open_connection_forbids_it_unless_it_may_be_closed(start: Start) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        pid = start(f"s = socket.create_connection(('127.0.0.1', {port}));" + WAIT)
        found = examine(pid)
        assert judge(found)[0] is Movable.FIX
        assert f"127.0.0.1:{port}" in text(found, "tcp_established")
        answer, checks = judge(found, tcp="close")
        assert answer is Movable.LOSS
        assert "tcp_closes" in {check.code for check in checks}
        assert judge(found, tcp="keep")[0] is Movable.YES


def test_a_call_to_itself_that_is_not_accepted_yet_passes(start: Start) -> None:
    pid = start("s = socket.create_server(('127.0.0.1', 0)); a = socket.create_connection(s.getsockname());" + WAIT)
    assert {check.hint for check in judge(examine(pid))[1] if check.fatal} == {"Try again in a moment."}


def test_connections_inside_need_root_or_a_network_of_their_own(start: Start) -> None:
    talk = "s = socket.create_server(('::', 0), family=socket.AF_INET6, dualstack_ipv6=True);"
    talk += "a = socket.create_connection(('127.0.0.1', s.getsockname()[1]));"
    pid = start(talk + "b, _ = s.accept(); os.fork();" + WAIT)
    found = examine(pid)
    assert sum(sock.inside for sock in found.sockets) == 2
    assert fate_of_connections(*read_sockets(pid)[:1], rootless=False, tcp="refuse") == "keep"
    found.rootless = True
    assert not [check for check in judge(found)[1] if check.fatal]
    found.sockets = [replace(sock, renewable=False) for sock in found.sockets]
    assert "inside the job" in text(found, "tcp_inside")
    found.sockets = [replace(sock, own_net=True) for sock in found.sockets]
    assert judge(found)[0] is Movable.YES

    waiting = examine(start(talk + WAIT))
    assert "not accepted" in text(waiting, "tcp_waiting")
    assert "tcp_waiting" not in {check.code for check in judge(waiting, tcp="close")[1]}


def test_unix_sockets_inside_are_fine_and_outside_not(start: Start, tmp_path: Path) -> None:
    inside = examine(start("a, b = socket.socketpair(); os.fork();" + WAIT))
    assert len(inside.sockets) == 2
    assert judge(inside)[0] is Movable.YES
    with tempfile.TemporaryDirectory(prefix="om") as place, socket.socket(socket.AF_UNIX) as server:
        path = f"{place}/s"
        server.bind(path)
        server.listen()
        outside = examine(start(f"s = socket.socket(socket.AF_UNIX); s.connect({path!r});" + WAIT))
    assert judge(outside)[0] is Movable.FIX
    assert path in text(outside, "unix_external")


def test_a_program_is_not_said_to_be_connected_to_itself_when_its_daemon_has_the_other_end(start: Start) -> None:
    daemon = "os.fork() or (os.fork() or (a.close(), b.recv(1)), os._exit(0)); os.wait(); b.close();"
    found = examine(start("a, b = socket.socketpair();" + daemon + WAIT))
    assert "connected to another program" in text(found, "unix_external")


def test_a_caller_inside_that_has_sent_data_must_be_accepted_first(start: Start) -> None:
    call = "s, c = (socket.socket(socket.AF_UNIX) for _ in 'sc'); s.bind(''); s.listen(); c.connect(s.getsockname());"
    assert not [check for check in judge(examine(start(call + WAIT)))[1] if check.fatal]
    assert "accepted" in text(examine(start(call + "c.send(b'GET');" + WAIT)), "unix_unaccepted")


def test_where_a_socket_has_its_name_the_destination_needs_the_directory(start: Start, tmp_path: Path) -> None:
    for name in ("here", "gone"):
        (tmp_path / name).mkdir()
    bind = "s = [socket.socket(socket.AF_UNIX) for _ in 'ab']; "
    bind += f"s[0].bind('{tmp_path}/here/s'); s[1].bind('{tmp_path}/gone/s'); os.unlink('{tmp_path}/gone/s');"
    found = examine(start(bind + "os.chdir('/');" + WAIT))
    assert found.directories == ["/", f"{tmp_path}/here"]


def test_sockets_are_read_from_tables_where_borrowing_is_forbidden(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("omcore.host.linux.net.sockets._borrow", lambda pid, fd: None)
    found = examine(
        start(
            "a = socket.create_server(('127.0.0.1', 0)); b = socket.create_connection(a.getsockname());"
            "c, d = socket.socketpair(); e = socket.socket(type=socket.SOCK_DGRAM); e.bind(('', 0));" + WAIT
        )
    )
    assert sorted((s.kind, s.state) for s in found.sockets) == [
        ("tcp", "established"),
        ("tcp", "listen"),
        ("udp", ""),
        ("unix", "connected"),
        ("unix", "connected"),
    ]
    assert not any(s.external for s in found.sockets)
    assert {s.sort for s in found.sockets} >= {"inet/stream/6"}
    assert "unknown" not in codes(found)


def test_io_uring_can_never_move(start: Start) -> None:
    pid = start(
        "p = ctypes.create_string_buffer(120); fd = ctypes.CDLL(None).syscall(425, 4, p);"
        "print(fd, flush=True); signal.pause()"
    )
    found = examine(pid)
    if not any("io_uring" in os.readlink(f"/proc/{pid}/fd/{fd}") for fd in os.listdir(f"/proc/{pid}/fd")):
        pytest.skip("this kernel forbids io_uring")
    assert judge(found)[0] is Movable.NO
    assert codes(found) == {"io_uring"}


def test_a_traced_process_names_its_tracer(start: Start) -> None:
    pid = start(WAIT)
    tracer = start(f"assert ctypes.CDLL(None).ptrace(0x4206, {pid}, 0, 0) == 0;" + WAIT)
    found = examine(pid)
    assert judge(found)[0] is Movable.FIX
    assert str(tracer) in text(found, "traced")


@needs_root
def test_nested_namespaces_cannot_move_until_they_end(start: Start) -> None:
    pid = start(
        "import subprocess; p = subprocess.Popen(['unshare', '-m', 'sh', '-c', 'echo up; sleep 60'], stdout=-1);"
        "p.stdout.readline();" + WAIT
    )
    found = examine(pid)
    assert judge(found)[0] is Movable.FIX
    assert "mnt" in text(found, "namespaces")


POD = ("unshare", "-p", "-m", "-f", "--mount-proc")
LEAK = 'exec 7</etc/passwd; export LEAK=7; exec "$@"'
SHIM = """
pid = os.fork()
if pid == 0:
    os.dup2(os.open('/dev/null', os.O_RDWR), 2)  # what came from outside the pod cannot be looked up by CRIU
    %s
    os.write(1, b'root\\n')
    signal.pause()
signal.pause()
"""


def pod_root(outer: int) -> int:
    """PID of the job's root in a pod made by `start`: the child of the shim that still waits."""
    shim = tree(outer)[1]
    return tree(shim)[1]


@needs_root
def test_a_pod_is_known_and_its_root_can_move(start: Start) -> None:
    found = examine(pod_root(start(SHIM % "os.setsid()", *POD)))
    assert found.in_pod
    assert not found.rootless
    assert judge(found)[0] is Movable.YES


@needs_root
def test_what_was_opened_outside_the_pod_is_found(start: Start) -> None:
    found = examine(pod_root(start(SHIM % "os.dup(int(os.environ['LEAK']))", "sh", "-c", LEAK, "sh", *POD)))
    assert judge(found)[0] is Movable.FIX
    assert "/etc/passwd" in text(found, "foreign_mount")


@needs_root
def test_a_stray_under_pid_1_is_found(start: Start) -> None:
    daemon = "r, w = os.pipe()\n    if os.fork() == 0:\n        if os.fork():\n            os._exit(0)\n"
    daemon += "        os.setsid()\n        while os.getppid() != 1: pass\n"
    daemon += "        os.write(w, b'x')\n        signal.pause()\n    os.read(r, 1)"
    found = examine(pod_root(start(SHIM % daemon, *POD)))
    assert judge(found)[0] is Movable.FIX
    assert "background" in text(found, "stray")


@needs_root
def test_without_root_watches_move_where_names_are_found(start: Start, tmp_path: Path) -> None:
    (tmp_path / "seen").mkdir()
    (tmp_path / "gone").touch()
    watch = f"l = ctypes.CDLL(None); i = l.inotify_init(); l.inotify_add_watch(i, b'{tmp_path}/seen', 2);"
    user = ("unshare", "-U", "-r", *POD[1:])
    found = examine(pod_root(start(SHIM % (watch + f"os.chdir('{tmp_path}')"), *user)))
    assert found.rootless
    assert codes(found) == set()
    assert f"{tmp_path}/seen" in found.directories  # the destination must have it
    watch += f"f = open('{tmp_path}/gone'); l.inotify_add_watch(i, b'{tmp_path}/gone', 2); os.unlink(f.name)"
    assert codes(examine(pod_root(start(SHIM % watch, *user)))) == {"inotify"}


def test_deleted_files_travel_up_to_a_limit(start: Start, tmp_path: Path) -> None:
    path = tmp_path / "ghost"
    pid = start(f"f = open({str(path)!r}, 'w+'); f.truncate(3 << 20); os.unlink(f.name);" + WAIT)
    found = examine(pid)
    (ghost,) = (file for file in found.files if file.deleted)
    assert (ghost.path, ghost.size) == (str(path), 3 << 20)
    assert judge(found)[0] is Movable.YES
    assert judge(found, ghost_limit_bytes=1 << 20)[0] is Movable.FIX
    assert str(path) not in {file.path for file in needs_of(found).files}


def test_memory_shared_with_somebody_outside_is_found(start: Start) -> None:
    outer = start("m = mmap.mmap(-1, 4096); os.fork();" + WAIT)
    await_tasks(outer, 2)
    child = tree(outer)[1]
    assert judge(examine(outer))[0] is Movable.YES  # both are in the tree
    found = examine(child)
    assert judge(found)[0] is Movable.FIX
    assert str(outer) in text(found, "shared_memory")


@pytest.mark.parametrize(
    ("outside", "inside", "shares"), [("rb", "rb", False), ("r+b", "rb", True), ("rb", "r+b", True)]
)
def test_a_deleted_file_is_shared_only_if_one_can_write_it(start: Start, tmp_path, outside, inside, shares) -> None:
    path = tmp_path / "cache"
    path.write_bytes(bytes(4096))
    code = f"f = open({str(path)!r}, %r); m = mmap.mmap(f.fileno(), 0, prot=%d);" + WAIT
    start(code % (outside, 3 if "+" in outside else 1))
    job = start(code % (inside, 1))
    path.unlink()
    assert ("shared_memory" in codes(examine(job))) == shares


def test_a_child_born_while_one_looks_is_no_stranger(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    outer = start("m = mmap.mmap(-1, 4096); os.fork();" + WAIT)
    await_tasks(outer, 2)
    seen = iter([[outer]])  # at first the child is not there
    monkeypatch.setattr(findings, "tree", lambda pid: next(seen, None) or tree(pid))
    assert "shared_memory" not in codes(examine(outer))


SEGMENT = (
    "l = ctypes.CDLL(None); l.shmat.restype = ctypes.c_void_p; i = l.shmget(0, 4096, 0o1600);"
    "assert l.shmat(i, None, 0) and l.shmctl(i, 0, None) == 0;"
)


@needs_root
def test_system_v_memory_of_one_namespace_is_not_that_of_another(start: Start) -> None:
    apart = [start(SEGMENT + "os.fork();" + WAIT, "unshare", "-i", "-f") for _ in range(2)]
    for outer in apart:
        await_tasks(outer, 3)
        root = tree(outer)[1]
        assert "shared_memory" not in codes(examine(root))  # though the other's segment has the same number
        child = tree(root)[1]
        assert f"{root}" in text(examine(child), "shared_memory")


def test_a_shared_file_mapping_of_its_own_is_fine(start: Start, tmp_path: Path) -> None:
    path = tmp_path / "map"
    path.write_bytes(b"x" * 8192)
    found = examine(start(f"f = open({str(path)!r}, 'r+b'); m = mmap.mmap(f.fileno(), 0);" + WAIT))
    assert judge(found)[0] is Movable.YES
    assert next(mapped for mapped in found.mapped if mapped.path == str(path)).size == 8192


def test_a_device_is_named(start: Start) -> None:
    path = next(
        (p for p in ("/dev/kvm", "/dev/fuse", "/dev/net/tun", "/dev/loop-control") if os.access(p, os.R_OK)), ""
    )
    if not path:
        pytest.skip("no device here that may be opened")
    found = examine(start(f"f = os.open({path!r}, os.O_RDWR);" + WAIT))
    assert judge(found)[0] is Movable.FIX
    assert path in text(found, "device")


def test_names_and_paths_of_others_are_cleaned() -> None:
    task = Task(7, "a\x1b[31mb", 1, 7, (1000, 0, 0, 0), 1000, tracer="gdb\n 9")
    found = Findings(7, name="a\x1b[31mb", alive=True, tasks=[task])
    found.hold("device", "x\u202ey 7", "/dev/\x07")
    answer, checks = judge(found)
    assert answer is Movable.NO
    assert {check.code for check in checks} == {"setuid", "traced", "device"}
    assert all(check.text.isprintable() for check in checks)


def test_many_of_a_kind_are_counted_and_reasons_come_before_notes() -> None:
    task = Task(7, "a", 1, 7, (0, 0, 0, 0), 0)
    found = Findings(7, alive=True, tasks=[task])
    found.hold("cgroup", "a 7", "/other")
    for number in range(9):
        found.hold("device", "a 7", f"/dev/x{number}")
    answer, checks = judge(found)
    assert answer is Movable.FIX
    assert [check.code for check in checks] == ["device"] * 5 + ["cgroup"]
    assert "5 more" in checks[4].text


def test_only_sessions_that_cannot_be_made_again_stand_in_the_way() -> None:
    """Of PID 7 is the job; its session is the shim's."""
    daemon, worker = Task(8, "d", 1, 99, (0,), 0, parent=7), Task(9, "w", 1, 99, (0,), 0, parent=8)
    leader, member = Task(10, "l", 1, 10, (0,), 0, parent=7), Task(11, "m", 1, 10, (0,), 0, parent=10)
    found = Findings(7, alive=True, tasks=[Task(7, "a", 1, 1, (0,), 0, parent=1), daemon, worker, leader, member])
    assert judge(found)[0] is Movable.YES
    found.tasks.append(Task(12, "s", 1, 77, (0,), 0, parent=10))  # taken in by 10
    assert "s 12 is in another session than its parent l 10" in text(found, "leaderless")


# -- the destination ------------------------------------------------------------------------------------------


@pytest.fixture
def needs(start: Start, tmp_path: Path) -> Needs:
    data = tmp_path / "data"
    data.write_text("1234")
    (tmp_path / "log").write_text("")
    pid = start(
        f"os.chdir({str(tmp_path)!r}); f = open('data'); g = open('log', 'a'); h = os.open('.', os.O_RDONLY);" + WAIT
    )
    return needs_of(examine(pid), criu=(4, 2, 1))


def wrong(needs: Needs, **other: object) -> list[str]:
    return [check.code for check in check_needs(needs, criu=(4, 2, 1), **other)]  # type: ignore[arg-type]


def test_where_nothing_is_missing_nothing_is_said(needs: Needs) -> None:
    assert wrong(needs, image_dir="/dev/shm") == []
    assert needs.left_out == 0


def test_files_are_compared_as_criu_will(needs: Needs, tmp_path: Path) -> None:
    (tmp_path / "log").write_text("grown")  # open for writing: may differ
    assert wrong(needs) == []
    (tmp_path / "data").write_text("12345")
    assert wrong(needs) == ["file_size"]
    (tmp_path / "data").chmod(0o600)
    assert wrong(needs) == ["file_mode"]
    (tmp_path / "data").unlink()
    assert wrong(needs) == ["file_missing"]


def test_a_file_that_has_only_another_name_left_is_not_called_missing(tmp_path: Path) -> None:
    with (tmp_path / "first").open("w") as file:
        os.link(file.name, tmp_path / "second"), os.unlink(file.name)
        check = differs(NeededFile(os.readlink(f"/proc/self/fd/{file.fileno()}")))
    assert ("only another name" in check.text, "closed" in check.hint) == (True, True)


def test_another_build_of_a_library_is_seen(needs: Needs) -> None:
    files = tuple(replace(file, build_id="00" * 20) if file.build_id else file for file in needs.files)
    found = wrong(replace(needs, files=files))
    assert set(found) <= {"file_build", "file_more"}
    assert found


def test_the_machine_must_fit(needs: Needs, tmp_path: Path) -> None:
    assert wrong(replace(needs, directories=(str(tmp_path / "no"),))) == ["cwd_missing"]
    assert wrong(replace(needs, arch="s390x")) == ["arch"]
    assert wrong(replace(needs, uid=4_000_000_000, user="ghost\x1b")) == [
        "user_differs" if os.geteuid() else "user_missing"
    ]
    assert wrong(needs, mem_free_bytes=1) == ["no_memory"]
    assert wrong(replace(needs, rss_bytes=1 << 60), mem_free_bytes=1 << 62, image_dir="/dev/shm") == ["no_room"]
    assert wrong(replace(needs, criu=(4, 3))) == ["criu_old"]
    assert [check.code for check in check_needs(needs, criu=())] == ["criu_missing"]


def test_hostile_needs_do_no_harm(needs: Needs) -> None:
    paths = ("relative", "/nul\0byte", "/\udcff\x1b", "/" + "x" * 100_000, "/dev/zero/..")
    files = tuple(replace(needs.files[0], path=path) for path in paths)
    checks = check_needs(replace(needs, files=files, ports=(0, 99_999)), criu=(4, 2, 1))
    assert [check.code for check in checks] == ["file_missing"] * 5
    assert all(check.text.isprintable() and len(check.text) < 300 for check in checks)


def test_needs_are_bounded(start: Start) -> None:
    found = examine(start(WAIT))
    mapped = found.mapped[0]
    found.mapped += [replace(mapped, path=f"/{'d' * 200}/{i}", build_id="") for i in range(3000)]
    needs = needs_of(found)
    assert needs.left_out > 0
    assert sum(len(file.path) + 60 for file in needs.files) < 200_000
    assert needs.files[0].build_id  # programs and libraries come first


def test_every_reason_of_a_destination_says_what_helps(needs: Needs, tmp_path: Path) -> None:
    wanting = replace(needs, directories=(str(tmp_path / "no"),), arch="s390x", uid=4_000_000_000, criu=(9, 0))
    (tmp_path / "data").unlink()
    checks = check_needs(wanting, criu=(4, 2), mem_free_bytes=1, image_dir="/nowhere")
    assert {check.code for check in checks} >= {"arch", "criu_old", "no_memory", "no_room", "cwd_missing"}
    assert [check.code for check in checks if check.fatal and not check.hint] == []


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="one processor")
def test_a_processor_that_the_destination_has_not_is_told_as_a_loss(start: Start) -> None:
    every = os.sched_getaffinity(0)
    pid = start(WAIT, "taskset", "-c", str(max(every)))
    needs = needs_of(examine(pid))
    assert "asked" not in {check.code for check in check_needs(needs)}
    os.sched_setaffinity(0, {min(every)})
    try:
        found = [check for check in check_needs(needs) if check.code == "asked"]
    finally:
        os.sched_setaffinity(0, every)
    assert [(check.fatal, check.loss) for check in found] == [(False, True)]
    assert f"processor {max(every)}" in found[0].text


def test_a_file_that_was_opened_just_now_is_not_asked_for() -> None:
    """Editors, rsync and compilers write under a passing name: renamed, it is missing there, and nothing is wrong."""
    lasting, passing, later = (NeededFile(f"/shared/{name}", -1, 0o100644) for name in ("log", ".part-1", ".part-2"))
    needs = Needs("a", "", 0, 0, "", 0, (), (), ())
    first, second = replace(needs, files=(lasting, passing)), replace(needs, files=(lasting, later))
    assert still(None, first) == first
    assert still(first, second) == replace(needs, files=(lasting,))


@pytest.mark.slow
def test_a_program_that_just_ends_says_nothing_of_the_job() -> None:
    with subprocess.Popen(["sh", "-c", "while :; do /bin/true & /bin/true & /bin/true; done"]) as storm:
        try:
            looks = [examine(storm.pid) for _ in range(150)]
        finally:
            storm.kill()
    assert [key for found in looks for key in found.holds if row_of(key).text] == []
