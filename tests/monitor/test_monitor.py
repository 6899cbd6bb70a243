"""Monitoring components, without an engine."""

import asyncio
from unittest.mock import MagicMock

from omcore.gossip.formulas import average_age
from omcore.language.alert_rules import parse_rule
from omcore.monitor.alerts import Alerting
from omcore.monitor.diagnostics import Diagnostics
from omcore.protocol.messages import BoardRows


def test_the_expected_age_of_a_board_follows_the_gossip_interval() -> None:
    context = MagicMock()
    context.config.gossip.interval_s = 5.0
    rows = BoardRows((1, 2), bytes(2), (0, 0), (0, 0), 2, 15.0)
    board = Diagnostics(context, *[MagicMock()] * 5)._board(context.me, rows)
    assert board.expected_age_s == 5 * average_age(2, 2)


async def test_two_rules_that_fire_together_start_one_move() -> None:
    migrator = MagicMock()
    migrator.migrate.side_effect = lambda *_, **__: asyncio.sleep(0)
    rules = [parse_rule("load>1 -> migrate best"), parse_rule("cpu>90 -> migrate best")]
    alerting = Alerting(MagicMock(), rules, MagicMock(), migrator, *[MagicMock()] * 4)
    await asyncio.gather(*(alerting._move(rule, ()) for rule in rules))
    assert migrator.migrate.call_count == 1
