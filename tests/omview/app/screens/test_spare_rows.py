"""Large windows use their spare rows."""

import pytest

from tests.support import demo
from tests.support.appkit import running, shows


@pytest.mark.parametrize("screen", ["2", "6"])
async def test_spare_rows_show_the_load_of_other_nodes(screen: str) -> None:
    async with running(demo.DemoClient(), screen, size=(200, 55)) as (app, pilot):
        await shows(app, pilot, "delta ──")
