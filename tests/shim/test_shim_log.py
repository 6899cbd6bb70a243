"""A shim's log is deleted with its pod, so errors quote it and never name it."""

import logging

import pytest

from omcore.errors import PodError
from omcore.host.forking.client import OPTIONS, STANDALONE
from omcore.setup.local.doctor_trial import why_no_move
from tests.support.pods.kit import CRIU, home

pytestmark = [pytest.mark.io, pytest.mark.criu, pytest.mark.skipif(CRIU is None, reason="no CRIU")]

FAULTY_SHIM = f"""
import runpy, sys
sys.addaudithook(lambda event, words: event == "open" and "images-" in str(words[0]) and sys.exit("no dump today"))
runpy.run_path({str(STANDALONE)!r}, run_name="__main__")
"""


def start_shims_with(monkeypatch, program):
    monkeypatch.setattr("omcore.pods.control.spawn.SHIM", (*OPTIONS, "-c", program, "shim.main"))


async def test_a_shim_that_dies_in_a_call_is_quoted(monkeypatch, caplog):
    caplog.set_level(logging.INFO, "omcore")
    start_shims_with(monkeypatch, FAULTY_SHIM)
    async with home() as here:
        job = await here.start(["sleep", "600"])
        for _ in ("during the call", "afterwards"):
            with pytest.raises(PodError, match="the pod is gone: .*no dump today") as caught:
                await job.pod.dump(here.images(), 20)
            assert str(here.path) not in caught.value.hint
    assert "no dump today" in caplog.text


def test_the_doctor_tells_why_a_shim_did_not_start(monkeypatch):
    start_shims_with(monkeypatch, "print('x' * 10**6, file=__import__('sys').stderr); raise OSError('\\x1b[2Jno luck')")
    why = why_no_move(CRIU)
    assert why.startswith("a pod cannot be made (the shim died): OSError: ")
    assert why.endswith("no luck")
    assert why.isprintable()
