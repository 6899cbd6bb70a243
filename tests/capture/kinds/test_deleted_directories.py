"""A job that works in a deleted tree."""

import os
import sys

import pytest

from tests.support.engines.kit import attached, pair, spec
from tests.support.waiting import until

pytestmark = pytest.mark.io

PROGRAM = """
import os, shutil, sys, time
top = sys.argv[1]
os.makedirs(f"{top}/a/b/c")
os.chdir(f"{top}/a/b/c")
shutil.rmtree(f"{top}/a")
open(f"{top}/ready", "w").close()
while not os.path.exists(f"{top}/go"):
    time.sleep(0.01)
assert os.stat(".").st_nlink == os.stat("..").st_nlink == 0
open("../../../result", "w").close()
"""


@pytest.mark.criu
@pytest.mark.slow
async def test_its_parents_stay_deleted_and_lead_where_they_did(root, ash, birch):
    await pair(ash, birch)
    (top := root / "one/two/top").mkdir(parents=True)
    job = await attached(ash.client.run(spec(sys.executable, "-c", PROGRAM, str(top), detach=True)))
    await until((top / "ready").exists)
    for node in ("birch", "home"):
        assert (await ash.client.migrate(job, node)).ok
        assert os.listdir(top) == ["ready"]
    (top / "go").touch()
    await until(ash.node.jobs.homes[job].ended.is_set)
    assert sorted(os.listdir(top)) == ["go", "ready", "result"]
