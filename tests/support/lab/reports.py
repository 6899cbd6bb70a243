"""Adds the state of a lab to the report of a test that failed in it."""

from __future__ import annotations

import subprocess
from collections.abc import Generator
from contextlib import suppress

import pytest

from tests.support.lab.cluster import Cluster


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
