"""What CRIU is shown in place of the kernel's answers, and the trap by which that is done."""

import ctypes
import os
import struct
import subprocess
import sys

import pytest

from omcore.capture import pod_processes
from omcore.capture.kinds.memory import criu_calls, first_code, stand_ins
from omcore.capture.kinds.memory.carried_memory import CarriedMemory
from omcore.capture.kinds.memory.lookups import Lookups
from omcore.host.linux import procfs, syscalls
from tests.support.capturekit import PAGE

LOW = 0x100000  # below any program


class Opening:
    """Stands for CRIU's trapped openat()."""

    def __init__(self, directory, name):
        self.name, self.pid = "openat", os.getpid()
        self._name = ctypes.create_string_buffer(name.encode(), 4096)
        self.arguments, self.answer = [directory, ctypes.addressof(self._name)], None

    def answer_with(self, fd):
        self.answer = os.dup(fd)


@pytest.fixture
def ask(keep):
    """Returns the descriptor that CRIU gets for a file in /proc; None if the kernel is to answer."""

    def answer(lookups, directory, name):
        lookups.serve(call := Opening(keep(os.open(directory, os.O_PATH)), name))
        return call.answer and keep(call.answer)

    return answer


def map_file(child, fd, code=False):
    """Have a child map a file, and return the mapping's name in map_files."""
    how = f"{LOW}, {PAGE}, 5, 0x12" if code else f"0, {PAGE}, 3, 1"
    start = child.ask(f"libc.mmap({how}, {fd}, 0)")
    return f"{start:x}-{start + PAGE:x}"


@pytest.fixture
def memfd(keep):
    os.write(fd := keep(os.memfd_create("data")), b"content")
    return fd


@pytest.fixture
def child(children, memfd):
    return children.python("libc", [memfd])


def lookups_of(child, rootless=True):
    return Lookups(child.pid, rootless, every_key=False)


def test_criu_gets_the_very_file_that_the_job_has_open(child, memfd, ask):
    name = map_file(child, memfd)
    answer = ask(lookups_of(child), f"/proc/{child.pid}/map_files", name)
    assert (os.path.sameopenfile(answer, memfd), os.lseek(answer, 0, os.SEEK_CUR)) == (True, len("content"))


def test_criu_gets_an_empty_stand_in_for_a_file_that_is_only_mapped(child, memfd, ask):
    name, lookups = map_file(child, memfd), lookups_of(child)
    child.run(f"os.close({memfd})")
    about = os.fstat(ask(lookups, f"/proc/{child.pid}/map_files", name))
    assert (about.st_size, list(lookups.empty.values())) == (0, [[about.st_ino]])


def test_criu_gets_a_deleted_file_by_its_other_name(children, ask, tmp_path):
    (tmp_path / "a").write_text("content")
    (tmp_path / "b").hardlink_to(tmp_path / "a")
    child = children.python("libc; fd = os.open('a', os.O_RDWR)", cwd=tmp_path)
    name = map_file(child, "fd")
    child.run("os.close(fd); os.unlink('a')")
    assert os.read(ask(lookups_of(child), f"/proc/{child.pid}/map_files", name), 9) == b"content"


def test_other_lookups_are_left_to_the_kernel_without_a_word(child, memfd, ask, capsys):
    name, lookups = map_file(child, memfd), lookups_of(child)
    for directory, file in ((f"/proc/{child.pid}", "smaps"), (f"/proc/{child.pid}/fd", name), ("/proc/sys", "smaps")):
        assert ask(lookups, directory, file) is None
    assert capsys.readouterr().err == ""


def test_the_tree_is_read_only_when_criu_asks_about_it(child, memfd, ask):
    lookups = lookups_of(child)
    assert ask(lookups, f"/proc/{os.getpid()}", "smaps") is None
    assert ask(lookups, f"/proc/{child.pid}/map_files", map_file(child, memfd)) is not None


def test_code_below_the_program_is_hidden_from_criu_in_the_job_alone(child, memfd, ask, children):
    assert not first_code.any_in([child.pid])
    name = map_file(child, memfd, code=True)
    assert first_code.any_in([child.pid])
    assert os.read(ask(lookups_of(child), f"/proc/{child.pid}", "smaps"), 22) == b"00100000-%08x r--p" % (LOW + PAGE)
    assert ask(lookups_of(children.holding()), f"/proc/{child.pid}", "smaps") is None
    assert ask(lookups_of(child, rootless=False), f"/proc/{child.pid}/map_files", name) is None


def test_code_that_was_mapped_too_late_to_be_hidden_fails_the_dump(child, memfd, images):
    assert first_code.save(images.fd, {}, {child.pid: procfs.smaps(child.pid)}) == ""
    map_file(child, memfd, code=True)
    with pytest.raises(stand_ins.Unanswered, match="writing into its mapping of /memfd:data"):
        CarriedMemory(rootless=False).save(images.fd, {}, {child.pid: procfs.smaps(child.stop().pid)})


def test_a_process_with_a_seccomp_filter_is_noticed(children):
    allow = struct.pack("HBBI", 6, 0, 0, 0x7FFF0000)
    child = children.python(
        f"rule = ctypes.create_string_buffer({allow!r}); word = ctypes.c_long\n"
        "assert libc.prctl(38, *map(word, (1, 0, 0, 0))) == 0\n"
        "assert libc.prctl(22, word(2), (word * 2)(1, ctypes.addressof(rule))) == 0"
    )
    assert criu_calls.filtered(child.tasks)


def test_criu_gets_no_trap_if_nothing_is_to_be_answered():
    assert criu_calls.CriuCalls().start(lambda install: 7 if install is None else 8, scan=None, lookup=None) == 7


def test_a_trapped_call_is_answered_while_the_pod_waits_for_something_else(keep, memfd):
    program = "import ctypes, os; input(); print(os.pread(ctypes.CDLL(None).openat(0, b'a', 0), 9, 0))"
    calls = keep(criu_calls.CriuCalls())

    def start(install):
        def prepare():
            syscalls.forbid_new_privileges()
            install()

        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        return subprocess.Popen([sys.executable, "-ISc", program], preexec_fn=prepare, **options)

    def lookup(call):
        if pod_processes.peek(call.pid, call.arguments[1], 2) == b"a\0":
            call.answer_with(memfd)

    with calls.start(start, scan=None, lookup=lookup) as criu:
        try:
            if calls.fd < 0:
                pytest.skip("no trap can be set")
            calls.serve()
            criu.stdin.write(b"\n")
            assert calls.serve_until([criu.stdout.fileno()]) == [criu.stdout.fileno()]
            assert criu.stdout.readline() == b"b'content'\n"
        finally:
            criu.kill()
