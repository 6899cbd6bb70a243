"""A job on another node returns home for a call that works only there, and stays away for all others."""

import contextlib
import itertools
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.lab.cluster import SECONDS
from tests.support.lab.making import lab_of_three
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.lab,
    pytest.mark.criu,
    pytest.mark.slow,
    pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="no FUSE"),
    pytest.mark.skipif(os.uname().machine != "x86_64", reason="calls are trapped only on x86-64"),
]
MEET = Path(__file__).parent / "programs/meet.py"
NUMBERS = itertools.count(1)


@pytest.fixture(scope="module")
def hosts(shared):
    shutil.copy(MEET, shared)
    yield from lab_of_three(shared, own=(shared / "own-returns",))


class Program:
    """`meet.py`, as a job or plainly."""

    def __init__(self, words):
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True)

    def begin(self, line):
        self.process.stdin.write(f"{line}\n")
        self.process.stdin.flush()

    def value(self):
        return self.process.stdout.readline().strip()

    def __call__(self, line):
        self.begin(line)
        return self.value()

    def end(self):
        """Return the status and the errors."""
        _, errors = self.process.communicate(timeout=SECONDS)
        return self.process.returncode, errors


class Meeting:
    """A directory, a plain program in it at home, and jobs."""

    def __init__(self, hosts, top):
        self.hosts, number = hosts, next(NUMBERS)
        self.name, self.port, self.directory = f"meet{number}", 21000 + number, f"{top}/{number}"
        self.programs = []
        assert hosts.on("node1", "mkdir", "-p", f"{self.directory}/in").returncode == 0
        self.home = self.plain("node1")

    def words(self, node, *command):
        return self.hosts.words(node, "sh", "-c", 'cd "$0" && exec "$@"', self.directory, *command)

    def plain(self, node, *before):
        self.programs.append(Program(self.words(node, *before, "python3", f"{self.hosts.shared}/meet.py")))
        return self.programs[-1]

    def job(self, *options, node="node2", before=()):
        job = self.plain("node1", "omview", "run", "--name", self.name, "--on", node, *options, "--", *before)
        assert job("node()") == node
        return job

    def run(self, *words, **options):
        return subprocess.run(self.words("node1", *words), capture_output=True, text=True, timeout=180, **options)

    def omview(self, *words):
        done = self.hosts.omview("node1", *words)
        return done.stdout + done.stderr

    def close(self):
        self.hosts.end_jobs()
        for program in self.programs:
            if program.process.returncode is None:
                program.end()


@pytest.fixture
def meeting(hosts):
    with contextlib.closing(Meeting(hosts, hosts.shared / "own-returns")) as meeting:
        yield meeting


@pytest.fixture
def on_network_disk(hosts):
    if hosts.mounted is None:
        pytest.skip("no disk that is mounted as from a file server")
    with contextlib.closing(Meeting(hosts, hosts.mounted)) as meeting:
        yield meeting


def reaches_server(meeting, job, address, kind="socket.SOCK_STREAM"):
    meeting.home(f"listen({address!r}, {kind})")
    assert job(f"send({address!r}, {kind})") == "2"
    assert meeting.home("receive(kept[0])") == "42"


def waits_for_lock(meeting, job):
    assert meeting.home("lock('in')") == "locked"
    assert job("lock('in', fcntl.LOCK_SH | fcntl.LOCK_NB)") == "EAGAIN"


def hears_of_file(meeting, job):
    watching = job("watch('in')")
    meeting.home("os.mkdir('in/new')")
    assert job(f"created({watching})") == "new"


def writes_to_pipe(meeting, job):
    meeting.home("os.mkfifo('pipe')")
    meeting.home.begin("open('pipe').read()")
    assert job("os.write(fd := os.open('pipe', os.O_WRONLY), b'42'), os.close(fd)") == "(2, None)"
    assert meeting.home.value() == "42"


def shares_memory(meeting, job):
    meeting.home("kept.append(mapped('counter', os.O_CREAT))")
    job("kept.append(mapped('counter')), kept[0].write(b'42')")
    assert meeting.home("kept[0][:2]") == "42"


MEETINGS = {
    "socket": lambda meeting, job: reaches_server(meeting, job, "door"),
    "long socket": lambda meeting, job: reaches_server(meeting, job, "d" * 54),
    "datagram": lambda meeting, job: reaches_server(meeting, job, "door", "socket.SOCK_DGRAM"),
    "abstract": lambda meeting, job: reaches_server(meeting, job, f"\0{meeting.name}"),
    "port": lambda meeting, job: reaches_server(meeting, job, meeting.port),
    "udp": lambda meeting, job: reaches_server(meeting, job, meeting.port, "socket.SOCK_DGRAM"),
    "lock": waits_for_lock,
    "watch": hears_of_file,
    "pipe": writes_to_pipe,
    "mapping": shares_memory,
}


@pytest.mark.parametrize("kind", MEETINGS)
def test_a_call_that_needs_home_is_made_there(meeting, kind):
    job = meeting.job()
    MEETINGS[kind](meeting, job)
    assert job("node()") == "node1"
    assert job.end() == (0, "")


@pytest.mark.parametrize("kind", ["socket", "pipe"])
@pytest.mark.parametrize("options", [(), ("--checkpoint", "1h")])
def test_a_job_that_was_moved_returns_and_says_why(meeting, kind, options):
    job = meeting.job(*options, node="node1")
    meeting.hosts.migrate(meeting.name, "node2")
    MEETINGS[kind](meeting, job)
    assert job("node()") == "node1"
    wait_for(lambda: "has returned home to" in meeting.omview("why", meeting.name))


@pytest.mark.parametrize("kind", ["lock", "watch", "mapping"])
def test_a_shared_disk_is_homes_too(on_network_disk, kind):
    job = on_network_disk.job()
    assert job("mapped('own', os.O_CREAT).write(b'42'), node()") == "(2, 'node2')"
    MEETINGS[kind](on_network_disk, job)
    assert job("node()") == "node1"


@pytest.mark.parametrize("kind", ["watch", "lock", "mapping"])
def test_what_a_job_holds_is_judged_before_it_leaves(meeting, kind):
    call, said, status = {
        "watch": ("watch('in')", "would not hear what other programs do", 1),
        "lock": ("lock('in')", "has locked the directory", 1),
        "mapping": ("kept.append(mapped('old'))", "is lost if another machine changes the same bytes", 0),
    }[kind]
    meeting.home("mapped('old', os.O_CREAT).close()")
    job = meeting.job(node="node1")
    job("kept.append(mapped('new', os.O_CREAT))")
    assert "same bytes" not in meeting.omview("can-move", meeting.name)
    job(call)
    moved = meeting.hosts.omview("node1", "migrate", meeting.name, "node2")
    assert said in moved.stdout + moved.stderr
    assert (bool(moved.returncode), job("node()")) == ((True, "node1") if status else (False, "node2"))


def test_home_sees_no_name_appear_when_a_job_with_a_deleted_file_moves(meeting):
    job = meeting.job(node="node1")
    job("kept.append(open('in/old', 'w+b', 0)), kept[0].write(b'42'), os.unlink('in/old')")
    watching = meeting.home("watch('in')")
    for node in ("node2", "node3", "node1"):
        meeting.hosts.migrate(meeting.name, node)
        assert job("os.pread(kept[0].fileno(), 9, 0)") == "42"
    meeting.home("os.mkdir('in/first')")
    assert meeting.home(f"created({watching})") == "first"


def test_what_the_job_has_made_itself_keeps_it_away(meeting):
    job = meeting.job()
    for address in ("door", "\0door", meeting.port):
        meeting.home(f"listen({address!r})" if address != "door" else "0")
        assert job(f"(server := listen({address!r})) and send({address!r}) and receive(server)") == "42"
    assert job("mapped('new', os.O_CREAT).write(b'42')") == "2"
    assert job("os.mkfifo('pipe') or os.write(os.open('pipe', os.O_RDWR), b'42')") == "2"
    assert job("lock('/run'), watch('/dev/shm') > 0") == "('locked', True)"
    assert job("node()") == "node2"
    assert job.end() == (0, "")


@pytest.mark.parametrize("options", [(), ("--checkpoint", "1h")])
def test_a_mapping_that_only_reads_keeps_a_job_away(meeting, options):
    meeting.home("mapped('old', os.O_CREAT).write(b'42')")
    job = meeting.job(*options)
    assert job("mmap.mmap(os.open('old', os.O_RDONLY), 0, prot=mmap.PROT_READ)[:2]") == "42"
    assert job("node()") == "node2"


def test_a_new_file_that_the_job_locks_is_meant_for_others(meeting):
    job = meeting.job()
    job("fcntl.lockf(os.open('table', os.O_RDWR | os.O_CREAT), fcntl.LOCK_SH)")
    assert job("mapped('table', os.O_CREAT).write(b'42'), node()") == "(2, 'node1')"


def test_a_port_at_which_home_does_not_listen_is_the_nodes(meeting):
    job = meeting.job()
    assert job(f"send({meeting.port})") == "ECONNREFUSED"
    meeting.programs.append(
        beside := Program(meeting.hosts.words("node2", "python3", f"{meeting.hosts.shared}/meet.py"))
    )
    beside(f"listen({meeting.port})")
    assert job(f"send({meeting.port}), node()") == "(2, 'node2')"
    assert beside("receive(kept[0])") == "42"
    reaches_server(meeting, job, meeting.port)


def test_a_job_that_may_not_return_gets_errors_and_is_told_why(meeting):
    job = meeting.job("--not", "node1")
    meeting.home(f"listen('door'), listen({meeting.port}), os.mkfifo('pipe'), mapped('rows', os.O_CREAT).close()")
    calls = "send('door')", f"send({meeting.port})", "lock('in')", "watch('in')", "open('pipe', 'w')"
    assert [job(call) for call in calls] == ["ECONNREFUSED", "ECONNREFUSED", "ENOLCK", "ENOSPC", "EACCES"]
    assert job("mapped('rows').write(b'42'), node()") == "(2, 'node2')"
    assert "could not return home to" in meeting.omview("why", meeting.name)
    status, errors = job.end()
    assert (status, len(errors.splitlines())) == (0, len(calls))
    assert f"only at its home can the job lock the directory {meeting.directory}/in, so that fails." in errors
    assert "'not node1' forbids it" in errors


def test_the_reason_reaches_a_file_that_the_job_has_as_its_errors(meeting):
    run = "omview run --on node2 --not node1 -- sh -c 'flock in true; echo done' >log 2>&1; cat log"
    *_, last_of_job, reason = meeting.run("bash", "-c", run).stdout.splitlines()
    assert (last_of_job, "it could not return home to lock the directory" in reason) == ("done", True)


def test_a_job_waits_for_a_drained_home(meeting):
    job = meeting.job()
    meeting.omview("drain", "node1")
    try:
        job.begin("lock('in'), node()")
        wait_for(lambda: "which is drained" in meeting.omview("jobs"))
        assert "which is drained" in meeting.omview("why", meeting.name)
        assert meeting.hosts.jobs()[meeting.name]["moves"] == 0
    finally:
        meeting.omview("undrain", "node1")
    assert job.value() == "('locked', 'node1')"


def test_a_count_in_a_file_that_home_maps_later_is_right_or_the_job_is_lost(meeting):
    job = meeting.job()
    job("kept.append(mapped('counter', os.O_CREAT)), kept[0].write(b'0'), kept[0].flush()")
    meeting.home("kept.append(mapped('counter')), kept[0].seek(9), kept[0].write(b'x')")
    assert job("kept[0].write(b'1'), kept[0].flush()") == "(1, None)"
    # A line for the job would bring home's change with it.  So the job waits for a name instead.
    job.begin("kept[0][2], os.mkdir('ready'), appears('go'), count(kept[0], 2), kept[0].flush()")
    meeting.home("appears('ready')")
    meeting.home("count(kept[0], 2), os.mkdir('go')")
    status, errors = job.end()
    if status:
        assert f"changed the same bytes of the mapped file {meeting.directory}/counter" in errors
    else:  # home's search for mappings has told the node in time
        assert meeting.home("kept[0][2]") == "2"


def test_a_mapped_byte_that_is_written_back_late_never_replaces_homes(meeting):
    job = meeting.job()
    job("kept.append(mapped('counter', os.O_CREAT)), kept.append(open('log', 'wb', 0))")
    job.begin("count(kept[0], 0), kept[1].write(b'counted'), appears('go')")  # that write takes no pages along
    wait_for(lambda: meeting.home("open('log').read()") == "counted")
    meeting.home("os.pwrite(os.open('counter', os.O_WRONLY), b'7', 0), os.mkdir('go')")
    status, errors = job.end()
    assert meeting.home("open('counter').read(1)") == "7"
    assert not status or f"changed the same bytes of the mapped file {meeting.directory}/counter" in errors


@pytest.mark.parametrize("sign", ["os.mkdir('ready')", "open('ready', 'w').close()", "os.rename('in', 'ready')"])
@pytest.mark.parametrize("start", ["node2", "node3"])
def test_what_a_job_has_written_to_a_mapping_is_at_home_before_its_next_name(meeting, sign, start):
    job = meeting.job(node=start)
    job("kept.append(mapped('rows', os.O_CREAT))")
    if start != "node2":
        meeting.hosts.migrate(meeting.name, "node2")
    job.begin(f"kept[0].write(b'42'), {sign}, appears('go')")  # its answer would bring the pages along
    assert meeting.home("appears('ready'), open('rows').read(2), os.mkdir('go')") == "(None, '42', None)"


@pytest.mark.skipif(not shutil.which("strace"), reason="no strace")
def test_a_debugged_program_is_told_why_it_cannot_reach_home(meeting):
    job = meeting.job(before=("strace", "-o", "/dev/null"))
    assert job(f"send({meeting.port})") == "ECONNREFUSED"
    meeting.plain("node2")(f"listen({meeting.port})")
    meeting.home(f"listen({meeting.port})")
    assert job(f"send({meeting.port}), node()") == "ECONNREFUSED"
    assert f"only at its home can the job reach port {meeting.port} of localhost" in job.end()[1]


JAVA_CLIENT = """class Client { public static void main(String[] words) throws Exception {
    new java.net.Socket("localhost", Integer.parseInt(words[0])).getOutputStream().write("42".getBytes()); } }"""


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("javac"), reason="no Java")
def test_java_returns_although_it_has_locked_its_counters(meeting):
    meeting.home(f"listen({meeting.port}), open('Client.java', 'w').write({JAVA_CLIENT!r})")
    done = meeting.run("omview", "run", "--on", "node2", "--", "java", "Client.java", str(meeting.port))
    assert (done.returncode, done.stderr) == (0, "")
    assert meeting.home("receive(kept[0])") == "42"


STORM = """
import fcntl, mmap, os, signal, socket, sys
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
server = socket.create_server(("127.0.0.1", 0))
with open("own", "w+b") as own:
    own.truncate(4096)
    for _ in range(500):
        with socket.create_connection(server.getsockname()) as client, server.accept()[0]:
            client.getpeername()
        mmap.mmap(own.fileno(), 0).close()
        os.lseek(1, 0, os.SEEK_CUR)
fcntl.flock(os.open("in", os.O_RDONLY), fcntl.LOCK_EX) if server.close() is None else None
signal.setitimer(signal.ITIMER_REAL, 0)
print(socket.gethostname())
"""


def test_no_trapped_call_fails_in_a_storm_of_signals(meeting):
    done = meeting.run("sh", "-c", 'omview run --on node2 -- python3 -c "$0" >out; cat out', STORM)
    assert (done.stdout, done.stderr) == ("node1\n", "")


SANITIZED = '#include <stdio.h>\nint main(void) { return puts("clean") < 0; }'


@pytest.mark.skipif(not shutil.which("gcc"), reason="no gcc")
def test_a_sanitizer_can_trace_its_program_although_the_output_is_a_file(meeting):
    assert meeting.run("gcc", "-fsanitize=address", "-xc", "-", input=SANITIZED).returncode == 0
    done = meeting.run("sh", "-c", "omview run --on node2 -- ./a.out >out && cat out")
    assert (done.returncode, done.stdout, done.stderr) == (0, "clean\n", "")


def test_the_pid_of_a_job_at_home_lives_outside_it(meeting):
    job = meeting.job(node="node1")
    check = f"os.kill({job('os.getpid()')}, 0)"
    assert meeting.home(check) == "None"
    job.end()
    wait_for(lambda: meeting.home(check) == "ESRCH")


@pytest.fixture
def login(hosts):
    """A directory as logind makes it, at home alone."""
    place = f"/run/user/{os.getuid()}"
    assert hosts.on("node1", "mkdir", "-p", place).returncode == 0
    if os.getuid() == 0:  # nobody else can mount on a host
        assert hosts.on("node1", "mount", "-t", "tmpfs", "-o", "mode=700", "login", place).returncode == 0
    yield place
    hosts.on("node1", "sh", "-c", f"umount -l {place}; rm -r /run/user")


@pytest.mark.parametrize("start", ["node1", "node2"])
def test_the_directory_of_the_login_is_homes(login, meeting, start):
    meeting.home(f"os.chdir({login!r}), open('input', 'w').write('7')")
    meeting.home("kept.append(open('busy', 'w')), fcntl.flock(kept[0], fcntl.LOCK_EX)")
    job = meeting.job(node=start)
    assert job(f"os.chdir({login!r}) or open('input').read()") == "7"
    job("kept.append(open('output', 'wb', 0)), kept[0].write(b'4')")
    meeting.hosts.migrate(meeting.name, "node3")
    assert job("kept[0].write(b'2'), node()") == "(1, 'node3')"
    assert meeting.home("open('output').read()") == "42"
    assert job("lock('busy', fcntl.LOCK_EX | fcntl.LOCK_NB)") == "EAGAIN"
    meeting.home("kept.clear()")
    MEETINGS["socket"](meeting, job)
    assert job("kept[0].write(b'!'), node()") == "(1, 'node1')"
    assert meeting.home("open('output').read()") == "42!"


USES_OF_KEYS = {
    "file": ("open('krb5cc').read()", "ticket"),
    "inside": ("open('credentials/token').read()", "secret"),
    "missing": ("os.path.exists('credentials/other')", "False"),
    "listing": ("os.listdir('credentials')", "['token']"),
    "new": ("os.mkdir('containers')", "None"),
}


@pytest.fixture
def keys(login, meeting):
    """Those of a login, since a lab has the home directory of whoever runs the tests."""
    meeting.home(f"os.chdir({login!r}), open('krb5cc', 'w').write('ticket')")
    meeting.home("os.mkdir('credentials'), open('credentials/token', 'w').write('secret')")
    return login


@pytest.mark.parametrize("use", USES_OF_KEYS)
def test_a_job_returns_for_its_users_keys(keys, meeting, use):
    call, value = USES_OF_KEYS[use]
    job = meeting.job()
    seen = job(f"os.chdir({keys!r}), sorted(os.listdir()), os.access('krb5cc', os.R_OK), node()")
    assert seen == "(None, ['credentials', 'krb5cc'], True, 'node2')"
    assert (job(call), job("node()")) == (value, "node1")
    wait_for(lambda: f"has returned home to use the keys in {keys}" in meeting.omview("why", meeting.name))


def test_a_job_stays_while_it_has_a_key_open(keys, meeting):
    job = meeting.job(node="node1")
    job(f"kept.append(open('{keys}/credentials/token'))")
    for words in (("can-move", meeting.name), ("migrate", meeting.name, "node2")):
        assert "keys never leave their home" in " ".join(meeting.omview(*words).split())
    job("kept.pop().close()")
    meeting.hosts.migrate(meeting.name, "node2")


def test_a_job_that_cannot_return_is_refused_the_keys_and_told_why(keys, meeting):
    job = meeting.job("--not", "node1")
    job(f"os.chdir({keys!r})")
    calls = [USES_OF_KEYS[use][0] for use in ("file", "inside", "listing", "new")]
    assert [job(call) for call in calls] == ["EACCES"] * len(calls)
    assert f"only at its home can the job use the keys in {keys}/credentials, so that fails." in job.end()[1]


@pytest.fixture
def in_memory(meeting):
    """A file and a directory in home's /dev/shm."""
    meeting.home("os.chdir('/dev/shm'), os.makedirs('tree/in'), open('input', 'w').write('7')")
    yield
    meeting.hosts.end_jobs()
    meeting.hosts.on("node1", "sh", "-c", "cd /dev/shm && rm -rf tree input own")


@pytest.mark.usefixtures("in_memory")
@pytest.mark.parametrize(
    ("call", "value"),
    [
        ("os.read(os.open('/dev/shm/input', os.O_RDWR | os.O_NOFOLLOW), 9)", "7"),
        ("os.lstat('/dev/shm/input').st_size", "1"),
        ("os.listdir('/dev/shm/tree')", "['in']"),
        ("os.rmdir('/dev/shm/tree/in')", "None"),
        ("os.unlink('/dev/shm/input')", "None"),
        ("open('/dev/shm/new', 'w').close() or os.replace('/dev/shm/new', '/dev/shm/input')", "None"),
        ("os.rmdir('/dev/shm/tree')", "ENOTEMPTY"),
    ],
    ids=["open", "lstat", "list", "inside", "unlink", "replace", "rmdir"],
)
def test_a_name_in_homes_memory_is_used_at_home(meeting, call, value):
    job = meeting.job()
    assert job("open('/dev/shm/own', 'w').write('42'), node()") == "(2, 'node2')"
    assert job(call) == value
    assert job("open('/dev/shm/own').read(), node()") == "('42', 'node1')"


@pytest.mark.usefixtures("in_memory")
def test_homes_names_in_memory_follow_a_job_and_go_when_home_removes_them(meeting):
    job = meeting.job(node="node1")
    job("kept.append(mapped('/dev/shm/own', os.O_CREAT)), kept[0].write(b'42')")
    for node in ("node2", "node3"):
        meeting.hosts.migrate(meeting.name, node)
        assert job("open('/dev/shm/own').read(2), node()") == f"('42', '{node}')"
    meeting.home("os.unlink('input')")
    assert job("open('/dev/shm/input')") == "ENOENT"
    assert job("sorted(os.listdir('/dev/shm')), node()") == "(['own', 'tree'], 'node3')"
    assert job("os.chdir('/dev/shm/tree/in'), node()") == "(None, 'node1')"


@pytest.mark.usefixtures("in_memory")
@pytest.mark.parametrize(
    ("at_home", "seen"), [("open('own', 'w').write('new')", "new"), ("os.unlink('own')", "ENOENT")]
)
def test_a_job_takes_no_copy_of_a_closed_file_in_memory(meeting, at_home, seen):
    job = meeting.job(node="node1")
    job("open('/dev/shm/own', 'w').write('old')")
    meeting.hosts.migrate(meeting.name, "node2")
    assert job("node()") == "node2"
    meeting.home(at_home)
    assert job("open('/dev/shm/own').read()") == seen
    assert job.end() == (0, "")


@pytest.mark.usefixtures("in_memory")
def test_a_job_that_reads_its_copy_in_memory_again_after_a_change_at_home_fails(meeting):
    job = meeting.job(node="node1")
    job("kept.append(os.open('/dev/shm/input', os.O_RDONLY))")
    meeting.hosts.migrate(meeting.name, "node2")
    assert job("os.pread(kept[0], 9, 0)") == "7"
    meeting.home("open('input', 'w').write('8')")
    job("[os.pread(kept[0], 9, 0) for _ in range(100_000)][-1]")  # longer than a tick of the kernel's clock
    status, errors = job.end()
    assert (status, "has read its copy of /dev/shm/input" in errors) == (1, True)


@pytest.mark.usefixtures("in_memory")
def test_a_job_does_not_return_to_remove_a_name_in_memory_that_has_gone(meeting):
    job = meeting.job()
    assert job("node()") == "node2"
    meeting.home("os.unlink('input')")
    assert (job("os.unlink('/dev/shm/input')"), job("node()")) == ("ENOENT", "node2")


@pytest.mark.usefixtures("in_memory")
@pytest.mark.parametrize("start", ["node1", "node2"])
def test_a_lock_on_a_new_file_in_memory_is_taken_at_home(meeting, start):
    job = meeting.job(node=start)
    job("open('/dev/shm/own', 'a').close()")
    if start != "node2":
        meeting.hosts.migrate(meeting.name, "node2")
    assert meeting.home("open('own', 'a').close(), lock('own')") == "(None, 'locked')"
    assert job("lock('/dev/shm/own', fcntl.LOCK_EX | fcntl.LOCK_NB)") == "EAGAIN"
    assert job.end() == (0, "")


@pytest.mark.usefixtures("in_memory")
def test_a_job_that_may_not_return_cannot_use_homes_memory(meeting):
    job = meeting.job("--not", "node1")
    assert job("open('/dev/shm/input', 'w')") == "EACCES"
    assert "only at its home can the job use /dev/shm/input, so that fails" in job.end()[1]
    assert meeting.home("open('input').read()") == "7"


def test_a_part_brings_its_job_home(meeting):
    job = meeting.job(before=("sh", "-c", '"$@"; uname -n', "sh"))
    meeting.hosts.migrate(f"{meeting.name}/{job('os.getpid()')}", "node3")
    assert job("node()") == "node3"
    MEETINGS["socket"](meeting, job)
    assert job("node()") == "node1"
    assert job.process.communicate(timeout=SECONDS) == ("node1\n", "")


def test_a_task_returns_from_the_pod_that_it_shares_with_earlier_ones(meeting):
    lines = "cut -d' ' -f22 /proc/1/stat >>pods\n" * 3 + "cut -d' ' -f22 /proc/1/stat >>pods; flock in uname -n\n"
    done = meeting.run("omview", "run", "--on", "node2", "-j", "1", "--each", "-", input=lines)
    assert (done.returncode, done.stdout) == (0, "node1\n"), done.stderr
    *_, earlier, last = meeting.run("cat", "pods").stdout.split()
    assert earlier == last


def test_after_two_returns_the_rest_of_a_list_runs_at_home(meeting):
    lines = "".join(f"uname -n >{n}.began; flock in uname -n >{n}.ended\n" for n in range(5))
    done = meeting.run("omview", "run", "--on", "node2", "-j", "1", "--each", "-", input=lines)
    assert done.returncode == 0, done.stderr
    assert meeting.run("sh", "-c", "cat *.began").stdout.split() == ["node2"] * 2 + ["node1"] * 3
    assert meeting.run("sh", "-c", "cat *.ended").stdout.split() == ["node1"] * 5
