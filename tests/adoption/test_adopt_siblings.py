"""Programs that write into one file with their siblings: whatever moves, every line is there, once and whole."""

from __future__ import annotations

import os
import re
import sys
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from omcore.errors import NotMovable
from tests.support.adoptkit import Shell, is_deputy, may_adopt
from tests.support.engines.kit import Engine, pair
from tests.support.waiting import until

pytestmark = [
    pytest.mark.io,
    pytest.mark.criu,
    pytest.mark.slow,
    may_adopt,
    pytest.mark.xdist_group("adopt"),
]

WRITES = """
import os, sys, time
name, number = sys.argv[1], 0
os.write(2, f"{name} ready {os.getpid()}\\n".encode())
while not os.path.exists("stop"):
    os.write(1, f"{name} {number} {'.' * (number % 50)} end\\n".encode())
    number += 1
    time.sleep(0.002)
open(name, "w").write(str(number))
sys.exit(len(name))
"""
SCRIPT = f"""
for name in a bb ccc; do {sys.executable} writes.py $name & done
for job in 1 2 3; do wait %$job; echo "status $?" >&2; done
echo the end
"""
CHANGES = """
import os, sys, time
print("rea" + "dy", os.getpid(), file=sys.stderr, flush=True)
os.lseek(1, 0, 0)
while True:
    os.pwrite(1, b"new", 0)
    time.sleep(0.01)
"""


@pytest.fixture
async def shell(root: Path) -> AsyncIterator[Shell]:
    made = Shell(root)
    yield made
    made.close()


@pytest.mark.long
@pytest.mark.parametrize("into", [">", ">>"])
async def test_every_line_of_all_is_in_the_log(root: Path, ash: Engine, birch: Engine, shell: Shell, into: str) -> None:
    await pair(ash, birch)
    (root / "writes.py").write_text(WRITES)
    (root / "run.sh").write_text(SCRIPT)
    pid = await shell.run(f"bash run.sh {into} log &", r"bb ready (\d+)")
    for place in ("birch", "home", "birch"):
        assert (await ash.client.adopt(pid, place)).ok
        assert is_deputy(pid)
        await written_again(root / "log")
    (root / "stop").touch()
    said = await shell.see(r"(status \d+\s+){3}")
    assert re.findall(r"status (\d+)", said) == ["1", "2", "3"]
    await until(lambda: (root / "log").read_text().endswith("the end\n"))
    lines = (root / "log").read_text().splitlines()
    assert lines.pop() == "the end"
    wanted = [
        f"{name} {n} {'.' * (n % 50)} end" for name in ("a", "bb", "ccc") for n in range(int((root / name).read_text()))
    ]
    assert Counter(lines) == Counter(wanted)
    assert [line for line in lines if line.startswith("bb")] == [line for line in wanted if line.startswith("bb")]


async def written_again(log: Path) -> None:
    """Wait until all siblings have written a good deal more."""
    size = os.stat(log).st_size
    await until(lambda: os.stat(log).st_size > size + 5000)


async def test_who_writes_in_the_middle_of_a_file_of_others_stays(root: Path, ash: Engine, shell: Shell) -> None:
    (root / "changes.py").write_text(CHANGES)
    (root / "run.sh").write_text(f"echo something else; {sys.executable} changes.py; echo")
    pid = await shell.run("bash run.sh > log &")
    await until(lambda: (root / "log").read_text().startswith("new"))
    with pytest.raises(NotMovable, match=r"and bash \d+ write into .*/log in turns"):
        await ash.client.adopt(pid, "home")
    assert not is_deputy(pid)
    os.kill(pid, 15)
