"""The night's judge in a real lab."""

import pytest

from omcore.host.criu import find_criu
from tests.chaos.night import work
from tests.chaos.night.play import Night, new_lab

pytestmark = [
    pytest.mark.long,
    pytest.mark.criu,
    pytest.mark.lab,
    pytest.mark.skipif(find_criu() is None, reason="no CRIU"),
]


async def test_a_planted_false_done_is_found_and_nothing_else():
    async with new_lab() as lab:
        night = Night(lab, 0)
        script = night.site.path("node1", "task")
        script.write_text(script.read_text().replace("echo 0 >", "[[ $1 = *.2 ]] && exit 0; echo 0 >"))
        night.site.rng.choice = lambda choices: choices[0]  # all tasks are to succeed
        await night.start(work.Few, "node1")
        await night.judge()
    found = [text.partition(";")[0] for text in night.site.faults if "bytes instead of" not in text]
    assert found == ["s0few0.2: done without its work"]
