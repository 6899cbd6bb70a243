"""The load of this machine, of a limited control group and of a namespace of its own."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from omcore.host.linux.cgroups import Cgroup
from omcore.host.linux.proc import children, stat, tree
from omcore.host.linux.procfs import parse_stat
from omcore.host.sensors.host import HostSensor
from omcore.host.sensors.node_limits import LAB_HOST, _cpu_limit, _memory_limit, detect
from omcore.host.sensors.task_meter import TaskMeter
from omcore.types import replace
from tests.support.waiting import wait_for

pytestmark = pytest.mark.io

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")

SPIN = "import os\nif os.fork() == 0:\n    while True: pass\nprint(1, flush=True)\nos.wait()"


@pytest.fixture
def spinner() -> Iterator[int]:
    """A process with a child that uses a core; ends with the test."""
    process = subprocess.Popen([sys.executable, "-c", SPIN], stdout=subprocess.PIPE)
    assert process.stdout is not None
    process.stdout.readline()
    yield process.pid
    for pid in reversed(tree(process.pid)):
        os.kill(pid, signal.SIGKILL)
    process.communicate()


@pytest.fixture
def sensor() -> Iterator[HostSensor]:
    sensor = HostSensor(detect(whole_machine=True))
    yield sensor
    sensor.close()


def used_s(pid: int) -> float:
    reading = stat(pid)
    assert reading is not None
    return (reading.utime + reading.stime) / os.sysconf("SC_CLK_TCK")


def await_cpu(pid: int, more_s: float) -> None:
    """Until the process has used that much CPU: the event itself, on however busy a machine."""
    goal = used_s(pid) + more_s
    wait_for(lambda: used_s(pid) >= goal)


def test_waiting_for_memory_is_the_groups_own_or_the_machines_or_not_known(tmp_path: Path) -> None:
    (tmp_path / "memory.pressure").write_text("some avg10=12.50 avg60=3.00 avg300=0.10 total=1\nfull avg10=0.00\n")
    limits = replace(detect(whole_machine=True), memory_pressure_path=str(tmp_path / "memory.pressure"))
    for path, wait in ((limits.memory_pressure_path, 12.5), (str(tmp_path / "none"), None), ("", None)):
        sensor = HostSensor(replace(limits, memory_pressure_path=path))
        assert sensor.memory_wait() == wait
        sensor.close()


def test_a_sample_describes_this_machine(sensor: HostSensor) -> None:
    sensor.sample(10.0)
    sample = sensor.sample(11.0)
    assert sample.cores == os.cpu_count()
    assert 0 < sample.mem_used_bytes < sample.mem_total_bytes
    assert 0 <= sample.cpu_percent <= 100
    assert sample.wait_percent is None or 0 <= sample.wait_percent <= 100
    assert sample.uptime_s > 0
    assert sample.load_own == sample.load_guest == 0


def test_load_is_split_between_own_jobs_and_guests(sensor: HostSensor, spinner: int) -> None:
    (child,) = children(spinner)
    roots = [spinner]
    sensor.sample(time.monotonic(), guest_roots=roots)
    await_cpu(child, 0.4)
    sample = sensor.sample(time.monotonic(), guest_roots=roots)
    # One task, running or waiting all the time; without the smoothing.
    guest = sample.load_guest / sample.load * sensor.raw_load * sample.cores
    assert guest == pytest.approx(1.0, abs=0.35)
    assert sample.load_own == 0
    assert sample.load >= sample.load_guest - 1e-9
    assert sample.cpu_percent > 0


def test_the_work_of_the_shim_above_a_job_goes_along_with_the_job(sensor: HostSensor) -> None:
    burn = "while :; do :; done"
    with subprocess.Popen(["sh", "-c", f"sh -c '{burn}' & echo $!; {burn}"], stdout=subprocess.PIPE) as shim:
        assert shim.stdout is not None
        root = int(shim.stdout.readline())
        try:
            sensor.sample(time.monotonic(), own_roots=[root])
            await_cpu(root, 0.2)
            sensor.sample(time.monotonic(), own_roots=[root])
            assert sensor.runnable(root) == pytest.approx(2.0, abs=0.7)
        finally:
            os.kill(root, signal.SIGKILL)
            shim.kill()


def test_load_falls_at_once_and_rises_slowly(sensor: HostSensor) -> None:
    assert sensor._smoothed(0.0) == 0.0
    assert sensor._smoothed(1.0) == pytest.approx(3 / 8)
    assert sensor._smoothed(1.0) == pytest.approx((5 * 3 / 8 + 3) / 8)
    assert sensor._smoothed(0.1) == pytest.approx(0.1)


@pytest.mark.parametrize("whole_machine", [True, False])
def test_it_works_when_no_descriptor_is_left(whole_machine: bool) -> None:
    code = (
        "import resource, os\nfrom omcore.host.sensors.host import HostSensor, detect\n"
        f"s = HostSensor(detect({whole_machine=})); s.sample(1.0)\n"
        "resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))\nx = s.sample(2.0)\n"
        "print(x.uptime_s > 0 < x.mem_used_bytes)"
    )
    assert subprocess.check_output([sys.executable, "-c", code]) == b"True\n"


def test_rates_of_busy_tasks_are_exact_and_idle_ones_are_bounded(spinner: int) -> None:
    (child,) = children(spinner)
    while (reading := stat(spinner)) and reading.state == "R":
        pass  # it prints and then waits for its child
    meter = TaskMeter(budget=2)
    pids = {spinner, child, os.getpid(), 1}
    meter.measure(pids, time.monotonic())
    await_cpu(child, 0.3)
    used = meter.measure(pids, time.monotonic())
    assert used >= 0.25
    assert meter.runnable([child]) == pytest.approx(1.0, abs=0.35)
    assert meter.runnable([spinner]) < 0.1
    assert sum(one.rss_bytes for one in meter.readings.values()) > 1_000_000


def test_children_that_were_reaped_still_count() -> None:
    code = (
        "import subprocess, sys; input()\n"
        "for _ in range(3): subprocess.run([sys.executable, '-c', 'for i in range(2000000): pass'])\n"
        "print(1, flush=True); input()"
    )
    with subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        meter = TaskMeter()
        meter.measure({process.pid}, 1.0)
        process.stdin.write(b"\n")
        process.stdin.flush()
        process.stdout.readline()
        assert meter.measure({process.pid}, 2.0) >= 0.05
        assert meter.runnable() >= 0.05
        process.stdin.write(b"\n")


def test_a_program_that_ends_with_its_parent_is_not_counted_once_more() -> None:
    burner = "import time\nwhile time.process_time() < 0.6: pass\nprint(1, flush=True); input()"
    parent = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {burner!r}])"
    shim = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {parent!r}]); print(2, flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", shim], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdout.readline()
        meter = TaskMeter()
        meter.measure(tree(process.pid), 1.0)
        process.stdin.write(b"\n")
        process.stdin.flush()
        process.stdout.readline()
        meter.measure(tree(process.pid), 2.0)
        assert meter.runnable() < 0.4
        process.stdin.write(b"\n")


def test_a_stat_line_with_a_hostile_name() -> None:
    line = b"7 (a) R 1 (x) S 1 7 7 34816 7 4194560 1 0 0 0 12 34 5 6 20 -5 3 0 99 1000 42 0"
    reading = parse_stat(line)
    assert (reading.name, reading.state, reading.ppid) == ("a) R 1 (x", "S", 1)
    assert (reading.utime, reading.cstime, reading.nice, reading.threads, reading.start) == (12, 6, -5, 3, 99)
    with pytest.raises(ValueError):
        parse_stat(b"")


# -- limits ---------------------------------------------------------------------------------------------------


def test_the_tightest_limit_of_version_2_counts(tmp_path: Path) -> None:
    own = tmp_path / "a" / "b"
    own.mkdir(parents=True)
    (own / "cpu.max").write_text("max 100000\n")
    (tmp_path / "a" / "cpu.max").write_text("150000 100000\n")
    (own / "memory.max").write_text("1048576\n")
    (tmp_path / "a" / "memory.max").write_text("max\n")
    groups = {"": Cgroup("", "/a/b", str(tmp_path), "/")}
    assert _cpu_limit(groups) == (1.5, str(tmp_path / "a"), 2)
    assert _memory_limit(groups, 1 << 30) == (1048576, str(own))
    assert _memory_limit(groups, 1 << 10) is None  # no limit at all on a machine with less


def test_a_container_sees_only_a_part_of_the_hierarchy(tmp_path: Path) -> None:
    mount = str(tmp_path)
    (tmp_path / "sub").mkdir()
    assert Cgroup("", "/sub", mount, "/").upwards()[0] == f"{mount}/sub"
    assert Cgroup("", "/docker/7/sub", mount, "/docker/7").upwards()[0] == f"{mount}/sub"
    assert Cgroup("", "/elsewhere", mount, "/docker/7").upwards()[0] == mount
    assert Cgroup("", "/../../etc", mount, "/").upwards()[0] == mount


PROBE = """
import json, os, sys, time
for d in sys.argv[1:]:
    open(d + '/cgroup.procs', 'w').write(str(os.getpid()))
from msgspec.structs import asdict
from omcore.host.sensors.host import HostSensor
pid = os.fork()
if pid == 0:
    while True: pass
s = HostSensor()
t = lambda: time.clock_gettime(time.CLOCK_MONOTONIC)
s.sample(t(), [pid])
end = t() + 1.0
import select
select.select([], [], [], 1.0)
x = s.sample(t(), [pid])
os.kill(pid, 9); os.waitpid(pid, 0)
print(json.dumps([{**asdict(x), "job": s.runnable(pid), "none": s.runnable(1)}, asdict(s.limits)]))
"""


@pytest.fixture
def limited_group() -> Iterator[list[str]]:
    """Real control groups with half a core and 256 MiB; removed afterwards."""
    made: list[Path] = []

    def make(base: str, **values: str) -> bool:
        path = Path(base) / f"omtest-sensors-{os.getpid()}"
        with suppress(OSError):
            path.mkdir()
            made.append(path)
            for name, value in values.items():
                (path / name.replace("__", ".")).write_text(value)
            return True
        return False

    root = "/sys/fs/cgroup"
    done = False
    if os.path.exists(f"{root}/cpu/cpu.cfs_quota_us"):
        done = make(f"{root}/cpu", cpu__cfs_quota_us="50000")
        done = done and make(f"{root}/memory", memory__limit_in_bytes=str(256 << 20))
    elif os.path.exists(f"{root}/cgroup.controllers"):
        done = make(root, cpu__max="50000 100000", memory__max=str(256 << 20))
    yield [str(path) for path in made] if done else []
    for path in made:
        path.rmdir()


@needs_root
@pytest.mark.slow
def test_a_limited_node_reports_its_own_limit_and_usage(limited_group: list[str]) -> None:
    if not limited_group:
        pytest.skip("no control group with CPU and memory can be made here")
    out = subprocess.check_output([sys.executable, "-c", PROBE, *limited_group])
    sample, limits = json.loads(out)
    assert limits["cpu"] == limits["memory"] == "cgroup"
    assert "0.5 cores" in limits["words"]
    assert sample["cores"] == 0.5
    assert sample["mem_total_bytes"] == 256 << 20
    assert 1_000_000 < sample["mem_used_bytes"] < 200_000_000
    assert sample["cpu_percent"] > 25  # of half a core, on a busy machine
    # One endless task on half a core is a load of two, whoever else is busy on this machine.
    assert sample["load"] == pytest.approx(2.0, abs=0.8)
    assert sample["load_own"] == pytest.approx(sample["load"], abs=0.5)
    assert sample["job"] == pytest.approx(1.0, abs=0.35)  # it asks for a core, though it gets half of one
    assert sample["none"] == 0.0
    assert (sample["wait_percent"] is None) == (limits["pressure_path"] == "")
    assert limits["pressure_path"] != "/proc/pressure/cpu"  # the whole machine's, not this node's
    assert limits["memory_pressure_path"] != "/proc/pressure/memory"


SHARING = """
import os, signal
shared = os.urandom(100 << 20)
for _ in range(8):
    if not os.fork():
        signal.pause()
"""


def probe_in_container(before: str, code: str = PROBE):
    script = f'mount -t tmpfs run /run && {before} && exec "$0" -c "$1"'
    command = ["unshare", "-p", "-m", "-f", "--mount-proc", "sh", "-c", script, sys.executable, code]
    return json.loads(subprocess.check_output(command))


@needs_root
@pytest.mark.slow
def test_a_host_of_a_lab_adds_up_its_own_processes_and_counts_shared_pages_once():
    sample, limits = probe_in_container(f"mkdir {LAB_HOST}", SHARING + PROBE)
    assert limits["cpu"] == limits["memory"] == "namespace"
    assert "PID namespace" in limits["words"]
    assert sample["load"] * sample["cores"] == pytest.approx(1.0, abs=0.4)
    assert 100 << 20 < sample["mem_used_bytes"] < 200 << 20


@needs_root
@pytest.mark.slow
def test_a_container_without_a_limit_has_the_memory_that_the_machine_has_left(tmp_path):
    (tmp_path / "meminfo").write_text("MemTotal: 8388608 kB\nMemAvailable: 3145728 kB\n")
    code = "from omcore.host.sensors import node_limits; node_limits._groups = dict" + PROBE
    sample, limits = probe_in_container(f"mount --bind {tmp_path}/meminfo /proc/meminfo", code)
    assert (limits["cpu"], limits["memory"]) == ("namespace", "machine")
    assert (sample["mem_used_bytes"], sample["mem_total_bytes"]) == (5 << 30, 8 << 30)


def test_a_cpuset_limits_the_cores_and_only_their_load_counts(monkeypatch):
    monkeypatch.setattr(os, "cpu_count", lambda: 4)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {1, 3})
    monkeypatch.setattr("omcore.host.sensors.node_limits._groups", dict)
    monkeypatch.setattr("omcore.host.sensors.node_limits._own_pid_namespace", lambda: False)
    limits = detect()
    assert (limits.cores, limits.pressure_path) == (2.0, "")
    assert "2 of the machine's cores" in limits.words
    files = {"/proc/loadavg": "0 0 0 1/9 9", "/proc/uptime": "9 9"}
    sensor = HostSensor(limits, lambda path: files.get(path, ""))
    for now, busy in enumerate(([0, 0, 0, 0], [100, 50, 100, 0])):
        rows = [("cpu", sum(busy), 400 * now), *((f"cpu{at}", one, 100 * now) for at, one in enumerate(busy))]
        files["/proc/stat"] = "".join(f"{name} {one} 0 0 {total - one} 0 0 0 0 0 0\n" for name, one, total in rows)
        sample = sensor.sample(float(now))
    assert (sample.cores, sample.cpu_percent) == (2.0, 25.0)


def test_a_proc_file_is_read_beyond_its_first_page() -> None:
    sensor, path = HostSensor(), "/proc/self/maps"  # comes a page at a time, like net/dev with many interfaces
    try:
        sensor._hold(path)
        assert "[stack]" in sensor._held(path)
    finally:
        sensor.close()
