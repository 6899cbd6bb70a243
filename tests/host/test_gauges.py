"""Sensors for GPUs, disks, containers, and the traffic of processes.

No GPU is needed: cards are files as sysfs has them, and NVIDIA's own Python binding loads a small stand-in library.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest

from omcore.host.sensors.containers import container_in
from omcore.host.sensors.disks import full_in, local_mounts
from omcore.host.sensors.gpus import GpuSensor
from omcore.host.sensors.process_io import TrafficSensor, drm_counters
from omcore.monitor.history import Figures, HistoryFile
from omcore.types import GpuView
from tests.support.gpukit import AMD, card

pytestmark = pytest.mark.io

NVML = """
#include <string.h>
typedef unsigned long long big;
int nvmlInitWithFlags(unsigned flags) { return 0; }
int nvmlDeviceGetCount_v2(unsigned *count) { *count = 2; return 0; }
int nvmlDeviceGetHandleByIndex_v2(unsigned index, void **card) { *card = card; return index ? 15 /* lost */ : 0; }
int nvmlDeviceGetName(void *card, char *name, unsigned size) { strcpy(name, "A100"); return 0; }
int nvmlDeviceGetUtilizationRates(void *card, unsigned *use) { use[0] = 71; return 0; }
int nvmlDeviceGetMemoryInfo(void *card, big *memory) { memory[0] = 40; memory[2] = 31; return 0; }
int nvmlDeviceGetTemperature(void *card, int sensor, unsigned *degrees) { *degrees = 64; return 0; }
int nvmlDeviceGetPowerUsage(void *card, unsigned *power) { return 3; /* not supported */ }
int nvmlDeviceGetComputeRunningProcesses_v3(void *card, unsigned *count, big *one) {
    *count = 1; if (!one) return 7; one[0] = 4242; one[1] = 30; return 0; }
int nvmlDeviceGetProcessUtilization(void *card, big *one, unsigned *count, big since) {
    *count = 1; if (!one) return 7; one[0] = 4242; one[2] = 70; return 0; }
"""


def test_cards_of_amd_and_intel_are_read_and_a_sleeping_one_is_not_woken(tmp_path: Path) -> None:
    card(tmp_path, "card0", AMD)
    card(tmp_path, "card0-DP-1", AMD)
    card(tmp_path, "card1", {"device/vendor": "0x8086", "gt/gt0/rc6_residency_ms": 1000})
    card(tmp_path, "card2", {**AMD, "device/power/runtime_status": "suspended"})
    sensor = GpuSensor(str(tmp_path))
    assert sensor.read(10.0)[1].busy_percent is None
    card(tmp_path, "card1", {"gt/gt0/rc6_residency_ms": 2500})
    first = GpuView("AMD card0", 71, 1 << 30, 8 << 30, 64, 212)
    assert sensor.read(12.0) == (first, GpuView("Intel card1", 25), GpuView("AMD card2", 0))


@pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")
def test_nvidia_tells_what_it_can_although_calls_fail(tmp_path: Path) -> None:
    (tmp_path / "proc/driver/nvidia").mkdir(parents=True)
    subprocess.run(
        ["gcc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "libnvidia-ml.so.1"], input=NVML.encode(), check=True
    )
    script = "from omcore.host.sensors.gpus import GpuSensor as S; s = S('.'); print(*s.read(0), s.nvidia_processes)"
    told = subprocess.check_output(
        [sys.executable, "-c", script], cwd=tmp_path, env={"LD_LIBRARY_PATH": str(tmp_path)}, text=True
    )
    assert told == f"{GpuView('A100', 71.0, 31, 40, 64)} {{4242: (70, 30)}}\n"


@pytest.mark.skipif(not shutil.which("gcc"), reason="needs gcc")
def test_a_driver_that_loads_late_is_counted_and_a_used_card_goes_last(tmp_path):
    stand_in = """
    int loads;
    int nvmlInitWithFlags(unsigned flags) { return ++loads < 2 ? 9 : 0; }
    int nvmlDeviceGetCount_v2(unsigned *count) { *count = 3; return loads < 2; }
    int nvmlDeviceGetHandleByIndex_v2(unsigned index, long *card) { *card = index + 1; return 0; }
    int nvmlDeviceGetComputeRunningProcesses_v3(long card, unsigned *count, long *one) {
        *count = card == 1; return *count && !one ? 7 : 0; }
    """
    (tmp_path / "dev/dxg").mkdir(parents=True)
    build = ["gcc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "libnvidia-ml.so.1"]
    subprocess.run(build, input=stand_in.encode(), check=True)
    script = "from omcore.host.sensors.gpus import *; s = GpuSensor('.'); s.read(0); print(s.nvidia_users); s.read(1)"
    script += "; print(*cuda_devices('auto', s.nvidia_users), '/', *cuda_devices((0, 1), s.nvidia_users))"
    env = {"LD_LIBRARY_PATH": str(tmp_path), "CUDA_VISIBLE_DEVICES": "0,2"}
    told = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, env=env, text=True)
    assert told == "()\n2 1 0 / 1 0\n"


def test_copies_of_a_descriptor_of_a_gpu_count_once() -> None:
    amd = "pos:\t0\ndrm-client-id:\t7\ndrm-memory-vram:\t2 KiB\ndrm-engine-gfx:\t500 ns\ndrm-engine-capacity-gfx:\t2\n"
    xe = "drm-client-id:\t8\ndrm-cycles-rcs:\t30\ndrm-total-cycles-rcs:\t90\n"
    assert drm_counters([amd, amd, xe], 1.0) == ({"engine-gfx": (500, 10**9), "cycles-rcs": (30, 90)}, 2048)


def test_the_history_keeps_the_use_of_gpus(tmp_path: Path) -> None:
    past = HistoryFile(tmp_path)
    past.write(6060, [Figures(1, 0.5, gpu_percent=71.0), Figures(2, 0.5)], [])
    assert [one.gpu_percent for one in past.read(6120, 120, 2).nodes] == [(None, 71.0), ()]
    past.close()


def test_only_a_disk_that_fills_steadily_has_a_forecast() -> None:
    assert full_in([(0, 1200), (100, 1100), (200, 1000)]) == 1000
    assert full_in([(0, 50200), (100, 50100), (200, 50000)]) is None  # too far ahead
    assert full_in([(0, 9000), (100, 1000), (200, 1000)]) is None
    assert full_in([(0, 1200), (1, 1100), (2, 1000)]) is None


def test_each_local_file_system_is_listed_once(tmp_path, monkeypatch) -> None:
    (tmp_path / "self").mkdir()
    (tmp_path / "self/mounts").write_text(r"""/dev/sda1 / ext4 rw 0 0
/dev/sda1 /bound ext4 rw 0 0
ash:/srv /net nfs4 rw 0 0
/dev/loop0 /snap squashfs ro 0 0
/dev/sda2 /my\040disk xfs rw,noatime 0 0
""")
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
    assert list(local_mounts()) == ["/", "/my disk"]


def test_containers_are_known_by_their_control_groups() -> None:
    assert container_in(f"0::/system.slice/docker-{'ab' * 32}.scope\n") == "docker:abababababab"
    assert container_in("0::/lxc.payload.web/init.scope\n") == "lxc:web"
    assert container_in("0::/system.slice/docker.service\n") == ""


def test_the_traffic_of_a_process_is_measured() -> None:
    sensor, me = TrafficSensor(), [os.getpid()]
    sensor.read(1.0, me, me)
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as near,
        server.accept()[0] as far,
        tempfile.TemporaryFile(dir="/var/tmp") as file,
    ):
        for _ in range(100):
            near.sendall(bytes(10_000))
            far.recv(10_000, socket.MSG_WAITALL)
        file.write(bytes(4_000_000))
        found = sensor.read(3.0, me, me)[os.getpid()]
    assert found.net_bps == pytest.approx(1_000_000, rel=0.2)
    assert (found.disk_bps or 0) >= 2_000_000 or not os.path.exists("/proc/self/io")  # metadata counts, too
