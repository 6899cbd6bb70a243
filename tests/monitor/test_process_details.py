"""What a process has is told to who may look into it, also from another node; secrets are not."""

from __future__ import annotations

import pytest

from omcore.errors import UsageError
from omcore.types import ProcKey, replace
from tests.support.engines.kit import Engine, attached, pair, spec

pytestmark = [pytest.mark.io, pytest.mark.xdist_group("engines")]


async def test_a_process_is_looked_into_from_another_node(ash: Engine, birch: Engine) -> None:
    await pair(ash, birch)
    wish = replace(spec("/bin/sh", "-c", "exec sleep 4321 7</etc/passwd", detach=True), env=("A_TOKEN=xyzzy", "B=two"))
    await attached(ash.client.run(wish))

    async def find() -> ProcKey:
        async for delta in birch.client.processes((1,)):
            for row in delta.changed:
                if row.command == "sleep 4321":
                    return row.key
        raise AssertionError("the list ended")

    key = await find()
    told = {section.title: "\n".join(section.lines) for section in await birch.client.inside(key)}
    assert "7  /etc/passwd" in told["Files"]
    assert "B=two" in told["Environment"]
    assert "A_TOKEN=(not shown)" in told["Environment"]
    assert "open files" in told["Limits"]
    assert "sleep" in told["Threads"]
    assert "cgroup" in told["Place"]
    with pytest.raises(UsageError, match="ended"):
        await birch.client.inside(replace(key, start=key.start + 1))
