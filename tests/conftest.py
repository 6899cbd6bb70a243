"""Loads the shared fixtures, and orders the suite for a parallel run."""

from __future__ import annotations

import compileall
import gc
import hashlib
import os
import signal
import sys
from pathlib import Path

import hypothesis
import pytest
import pytest_asyncio

pytest.register_assert_rewrite("tests.support")

from tests.support.preload import load_product  # noqa: E402  the line above must precede the package

pytest_plugins = [
    "tests.support.fixtures.conditions",
    "tests.support.fixtures.engines",
    "tests.support.fixtures.images",
    "tests.support.fixtures.machines",
    "tests.support.lab.reports",
]

hypothesis.settings.register_profile(
    "house", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("house")

# nohup, and a shell without job control, start programs deaf to these, and children would inherit that.
for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def _kill(pid, number, kill=os.kill, ours=os.readlink("/proc/self/ns/pid")):  # noqa: B008
    """The shim signals all processes of its pod, and tests run its code in this process: that would hit the user's."""
    if pid == -1 and os.readlink("/proc/self/ns/pid") == ours:
        pytest.fail("kill(-1) outside of a pod: use the fixture `space`")
    kill(pid, number)


os.kill = _kill


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shuffle", metavar="SEED", help="run the files, and the tests of each, in this seed's order")


def pytest_terminal_summary(terminalreporter, config: pytest.Config) -> None:
    if seed := config.option.shuffle:
        terminalreporter.write_line(f"The order was that of --shuffle {seed}.")


def pytest_configure(config: pytest.Config) -> None:
    """Write bytecode even under PYTHONDONTWRITEBYTECODE: compiling is most of a collection, and of a shim's start."""
    sys.dont_write_bytecode = False
    if not hasattr(config, "workerinput"):
        for package in ("omcore", "omview"):
            compileall.compile_dir(config.rootpath / package, quiet=2)


def pytest_collection_finish() -> None:
    """Load all of omview, and keep the garbage collector off what is loaded: it costs a fifth of the app's tests."""
    load_product()
    gc.collect()
    gc.freeze()
    gc.set_threshold(10_000)


@pytest.hookimpl(trylast=True)  # after the session's fixtures have ended
def pytest_sessionfinish() -> None:
    """A worker that takes five seconds to exit is interrupted, and pytest's five last collections can take that."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """In a lab, `python3` is this interpreter.  The user's own may be a script that starts one, as pyenv's is."""
    with pytest.MonkeyPatch.context() as patch:
        if item.get_closest_marker("lab"):
            patch.setenv("PATH", str(Path(sys.executable).parent), prepend=":")
        return (yield)


@pytest.hookimpl(tryfirst=True)  # xdist reads the groups
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run the labs first, or they would be the tail.  Tests that share engines need one loop and one worker."""
    for item in items:
        if not item.get_closest_marker("shares_engines"):
            continue
        if pytest_asyncio.is_async_test(item):
            item.add_marker(pytest.mark.asyncio(loop_scope="module"), append=False)
        if not item.get_closest_marker("xdist_group"):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
    if seed := config.option.shuffle:
        items.sort(key=lambda item: _shuffled_place(seed, item))
    else:
        items.sort(key=lambda item: item.get_closest_marker("lab") is None)


def _shuffled_place(seed: str, item: pytest.Item) -> list[bytes]:
    """A file's tests stay together, for its fixtures.  Two tests keep their order when others are left out."""
    file, _, _ = item.nodeid.partition("::")
    return [hashlib.sha256(f"{seed} {name}".encode()).digest() for name in (file, item.nodeid)]
