"""Fixtures that several folders share, and the order of the suite when it runs in parallel."""

from __future__ import annotations

import compileall
import gc
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Generator, Iterator
from contextlib import suppress
from pathlib import Path

import hypothesis
import pytest

from omcore.capture.temp_files.files import PLACES
from omcore.checkpoints.saved import tmp_files
from omcore.common.paths import SHARED_MEMORY
from tests.e2e.kit import Cluster
from tests.io.enginekit import VIEW_S, Engine
from tests.pipes import wide_pipes

hypothesis.settings.register_profile(
    "house", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("house")

# nohup, and a shell without job control, start programs deaf to these, and children would inherit that.
for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def pytest_configure(config: pytest.Config) -> None:
    """Write bytecode even under PYTHONDONTWRITEBYTECODE: compiling is most of a collection, and of a shim's start."""
    sys.dont_write_bytecode = False
    if not hasattr(config, "workerinput"):
        for package in ("omcore", "omview"):
            compileall.compile_dir(config.rootpath / package, quiet=2)


def pytest_collection_finish() -> None:
    """Keep the garbage collector off the modules and tests just loaded; it took over a fifth of the app's tests."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000)


@pytest.fixture(autouse=True, scope="session")
def _quick_views() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omcore.monitor.follow.VIEW_S", VIEW_S)
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """In a lab, `python3` is this interpreter.  The user's own may be a script that starts one, as pyenv's is."""
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("lab"):
            patch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
        return (yield)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Labs first and one after the other: two at once starve each other, and late ones would be the tail."""
    for item in items:
        if item.get_closest_marker("lab"):
            item.add_marker(pytest.mark.xdist_group("lab"))
    items.sort(key=lambda item: item.get_closest_marker("lab") is None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """A failure tells what the hosts saw: their jobs and the ends of their engines' logs.

    Its jobs are ended then: they would disturb the next tests in the same lab.
    """
    report = yield
    labs = [value for value in getattr(item, "funcargs", {}).values() if isinstance(value, Cluster)]
    if labs and report.failed and report.when == "call":
        log = "tail -n 30 /run/omview-lab/engine.log /run/omview-lab/state/omview/*/engine.log 2>/dev/null"
        for node in ("node1", "node2", "node3"):
            with suppress(AssertionError, OSError, subprocess.TimeoutExpired):  # the host may be off
                report.sections.append((f"{node} jobs", labs[0].omview(node, "jobs", "--all").stdout))
                report.sections.append((f"{node} log", labs[0].on(node, "sh", "-c", log).stdout))
        with suppress(AssertionError, OSError, subprocess.TimeoutExpired):
            labs[0].end_jobs()
    return report


@pytest.fixture
async def root() -> AsyncIterator[Path]:
    made = Path(tempfile.mkdtemp(prefix="omtwo", dir=SHARED_MEMORY))
    yield made
    shutil.rmtree(made)


@pytest.fixture
async def ash(root: Path) -> AsyncIterator[Engine]:
    engine = await Engine.start(root, "ash", "127.0.0.1")
    yield engine
    await engine.end()


@pytest.fixture
async def birch(root: Path) -> AsyncIterator[Engine]:
    engine = await Engine.start(root, "birch", "127.0.0.2")
    yield engine
    await engine.end()


@pytest.fixture
async def cedar(root: Path) -> AsyncIterator[Engine]:
    engine = await Engine.start(root, "cedar", "127.0.0.3")
    yield engine
    await engine.end()


@pytest.fixture(scope="session")
def big_pipes() -> Iterator[None]:
    """Pipes as wide as lazy moves need them; skipped where that cannot be."""
    with wide_pipes() as reason:
        if reason:
            pytest.skip(reason)
        yield


@pytest.fixture
def work() -> Iterator[Path]:
    """Not in /tmp, which has rules of its own."""
    with tempfile.TemporaryDirectory(prefix=".omview-test-", dir=Path.home()) as made:
        yield Path(made).resolve()


@pytest.fixture
def only_when_asked(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("protected", "supervisor"):
        monkeypatch.setattr(f"omcore.checkpoints.recovery.{module}.FIRST_S", 3600.0)


@pytest.fixture
def without_files_of_other_tests(monkeypatch):
    """Those run beside these as the same user, and their new files would be saved too."""

    def choose(job, real=tmp_files.choose):
        left_out, size = real(job)
        tops = (top for place in PLACES for top in Path(place).iterdir())
        return [*left_out, *(str(top) for top in tops if not top.name.startswith("of-saved-"))], size

    monkeypatch.setattr(tmp_files, "choose", choose)
