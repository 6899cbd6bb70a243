import pytest

from omcore.types import replace
from tests.support.engines.kit import meet


@pytest.fixture
async def three(ash, birch, cedar, monkeypatch):
    """ash is the home, birch the runner and cedar the witness.  A lease holds for two seconds."""
    await meet(ash, birch, cedar)
    ash.node.context.config = replace(ash.config, restart_after_s=20.0)
    monkeypatch.setattr("omcore.decisions.lease_rules.holds_s", lambda lease: 2.0)
    return ash, birch, cedar
