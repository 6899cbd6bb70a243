"""Cores, swap, disks and temperature: read from files as a kernel has them, and asked of another engine."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from omcore.common.paths import SHARED_MEMORY
from omcore.errors import RemoteProtocolError, UsageError
from omcore.host.sensors.hardware import CoreSensor, DiskSensor, HardwareSensor
from omcore.host.sensors.node_limits import Limits
from omcore.monitor.hardware import PAST_STEP_S, PAST_STEPS, Hardware, checked
from omcore.types import HardwareView, LoadSample, PastFigures, replace
from tests.support.engines.kit import Engine, pair

pytestmark = pytest.mark.io

WHOLE = Limits("machine", "machine", 2.0, 2**34)


def write(place: Path, **files: str) -> None:
    for name, text in files.items():
        path = place / name.replace("__", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch) -> Path:
    monkeypatch.setattr(psutil, "PROCFS_PATH", f"{tmp_path}/proc")
    (tmp_path / "sys/block/sda/device").mkdir(parents=True)
    (tmp_path / "sys/block/dm-0").mkdir()
    write(
        tmp_path,
        proc__stat="cpu  30 0 0 170 0 0 0 0 0 0\ncpu0 10 0 0 90 0 0 0 0 0 0\ncpu1 20 0 0 80 0 0 0 0 0 0\nctxt 1\n",
        proc__meminfo="MemTotal: 100 kB\nSwapTotal: 2048 kB\nSwapFree: 1024 kB\n",
        proc__vmstat="pswpin 0\npswpout 0\n",
        proc__diskstats=" 8 0 sda 1 0 100 0 1 0 200 0 0 0 0\n 8 1 sda1 1 0 100 0 1 0 200 0 0 0 0\n"
        " 253 0 dm-0 1 0 9 0 1 0 9 0 0 0 0\n",
        sys__class__hwmon__hwmon0__name="nvme\n",
        sys__class__hwmon__hwmon0__temp1_input="95000\n",
        sys__class__hwmon__hwmon1__name="coretemp\n",
        sys__class__hwmon__hwmon1__temp1_input="61000\n",
        sys__class__hwmon__hwmon1__temp2_input="64500\n",
    )
    return tmp_path


def test_only_a_whole_machine_has_load_averages(machine: Path) -> None:
    before, told, after = os.getloadavg(), HardwareSensor(WHOLE, str(machine)).read(1.0).load_averages, os.getloadavg()
    assert told in (before, after)
    assert not HardwareSensor(replace(WHOLE, cpu="cgroup"), str(machine)).read(1.0).load_averages


def test_rates_are_over_the_time_between_two_readings_and_disks_count_once(machine: Path) -> None:
    sensor = HardwareSensor(WHOLE, str(machine))
    first = sensor.read(10.0)
    assert (first.cores, first.disk_read_bps) == ((), None)
    write(
        machine,
        proc__stat="cpu  0 0 0 0 0 0 0 0 0 0\ncpu0 60 0 0 140 0 0 0 0 0 0\ncpu1 20 0 0 180 0 0 0 0 0 0\n",
        proc__diskstats=" 8 0 sda 1 0 300 0 1 0 1200 0 0 0 0\n 253 0 dm-0 1 0 900 0 1 0 900 0 0 0 0\n",
    )
    second = replace(sensor.read(12.0), load_averages=())
    assert second == HardwareView((50.0, 0.0), 2**20, 2**21, 100 * 512.0, 500 * 512.0, 64.5)


def test_what_belongs_to_more_than_this_node_is_not_told_as_its_own(machine: Path) -> None:
    sensor = HardwareSensor(replace(WHOLE, cpu="cgroup", memory="cgroup"), str(machine))
    sensor.read(10.0)
    assert sensor.read(12.0) == HardwareView(temperature_c=64.5)


def test_the_past_of_each_core_is_kept_whoever_looks_and_is_bounded(
    machine: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sensor = CoreSensor()
    monkeypatch.setattr("omcore.monitor.hardware.CoreSensor", lambda: sensor)
    monkeypatch.setattr("omcore.monitor.hardware.DiskSensor", lambda: DiskSensor(str(machine)))
    monkeypatch.setattr("omcore.monitor.hardware.HardwareSensor", lambda limits: HardwareSensor(limits, str(machine)))
    context = SimpleNamespace(sample=LoadSample())
    hardware = Hardware(context, SimpleNamespace(limits=WHOLE))  # type: ignore[arg-type]  # all that it reads of them
    for second in range(int(PAST_STEP_S) * (PAST_STEPS + 9)):
        odd = second % 2
        context.sample = LoadSample(
            cpu_percent=50 * odd, mem_used_bytes=8, mem_total_bytes=9, net_in_bps=2 * odd, wait_percent=4.0
        )
        busy = second * 25
        write(
            machine,
            proc__stat=f"cpu  0 0 0 0 0 0 0 0 0 0\ncpu0 {busy} 0 0 {100 * second - busy} 0 0 0 0 0 0\n"
            f"cpu1 0 0 0 {100 * second} 0 0 0 0 0 0\n",
        )
        hardware.tick(float(second))
    assert hardware.past == (bytes([25, 0]),) * PAST_STEPS
    assert hardware.past_figures == (PastFigures(25.0, 8, 1, 0, 0, 0, 4.0, 2**20, 64.5),) * PAST_STEPS
    hardware.tick(1e6)  # it slept meanwhile: what was is not the last ten minutes
    assert not hardware.past
    assert not hardware.past_figures


@pytest.mark.parametrize(
    "lie",
    [
        HardwareView((101.0,)),
        HardwareView(load_averages=(1.0, 1.0, float("nan"))),
        HardwareView((1.0,) * 9000),
        HardwareView(swap_used_bytes=-1),
        HardwareView((), 0, 0, 1e30),
        HardwareView((1.0,), past=(b"\xff",)),
        HardwareView((1.0,), past=(b"\x01",) * 61),
        HardwareView(past_figures=(PastFigures(0.0, 0, 0, 0),) * 61),
        HardwareView(past_figures=(PastFigures(float("nan"), 0, 0, 0),)),
        HardwareView(past_figures=(PastFigures(0.0, 0, -1, 0),)),
        HardwareView(past_figures=(PastFigures(0.0, 0, 0, 0, wait_percent=101.0),)),
        HardwareView(past_figures=(PastFigures(0.0, 0, 0, 0, swap_used_bytes=-1),)),
        HardwareView(past_figures=(PastFigures(0.0, 0, 0, 0, temperature_c=1e9),)),
    ],
)
def test_figures_that_cannot_be_true_are_refused(lie: HardwareView) -> None:
    with pytest.raises(RemoteProtocolError):
        checked(lie)


@pytest.mark.skipif(not os.access(SHARED_MEMORY, os.W_OK), reason="images need a tmpfs")
async def test_any_node_is_asked_through_ours(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    for engine in (ash, birch):
        told = await ash.client.hardware(engine.node.info.number)
        own = engine.node.host.limits.cpu == "machine"
        assert len(told.cores) == (os.cpu_count() if own else 0)
    with pytest.raises(UsageError):
        await ash.client.hardware(99)
