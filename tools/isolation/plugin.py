"""The plugin by which pytest isolates each of its workers, or itself if it has none.  pyproject.toml loads it."""

from __future__ import annotations

import os
import shlex
import sys
import tempfile
from collections.abc import Generator, Sequence

import execnet
import pytest

from tools.isolation import ISOLATED


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add --online."""
    parser.addoption("--online", action="store_true", help="keep the machine's network, for the tests marked `online`")


@pytest.hookimpl(wrapper=True, tryfirst=True)  # before pytest captures the standard streams
def pytest_load_initial_conftests(early_config: pytest.Config) -> Generator[None, object, object]:
    """Start again in isolation, if this process is going to run tests itself."""
    options = early_config.known_args_namespace
    has_workers = getattr(options, "numprocesses", 0) and not options.usepdb
    if not has_workers and ISOLATED not in os.environ:
        os.execv(sys.executable, [*_isolated_python(options.online), *sys.orig_argv[1:]])
    return (yield)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_setupnodes(config: pytest.Config, specs: Sequence[execnet.XSpec]) -> None:
    """Start each worker in an isolation of its own."""
    for spec in specs:
        spec.python = shlex.join(_isolated_python(config.option.online))


@pytest.hookimpl(tryfirst=True)  # before pytest reads the option
def pytest_configure(config: pytest.Config) -> None:
    """Give `tmp_path` one length for every user, with and without workers: a socket's path has at most 107 bytes."""
    if config.known_args_namespace.basetemp:
        return
    config.option.basetemp = tempfile.mkdtemp(prefix="pytest-", dir=os.environ.get("PYTEST_DEBUG_TEMPROOT"))
    if ISOLATED not in os.environ:  # this process only directs workers, so its directory stays empty
        config.add_cleanup(lambda: os.rmdir(config.option.basetemp))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Skip the tests that need a network, unless the run has one."""
    for item in items:
        if item.get_closest_marker("online") and not config.option.online:
            item.add_marker(pytest.mark.skip(reason="it fetches packages: pytest --online"))


def _isolated_python(online: bool) -> list[str]:
    options = ["--online"] if online else []
    return [sys.executable, "-m", "tools.isolation", *options, sys.executable]
