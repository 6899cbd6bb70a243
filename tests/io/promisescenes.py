"""What `test_promises.py` plays: ana and bob type commands on three nodes, each scene in a world of its own."""

from __future__ import annotations

from omcore.trust.keys import CLUSTER_KEY
from tests.io.systemkit import ANA, ROOT, omview, system_cluster
from tests.io.systemscenes import refused


async def digits_mean_the_number() -> None:
    async with system_cluster(ash={}, birch={"name": "3"}, cedar={}) as (ash, birch, cedar):
        assert any("this one is called node-3" in text for text in birch.node.context.warnings)
        await omview(ash, ANA, "run", "--detach", "--on", "3", "--", "sleep", "600")
        assert (len(birch.node.jobs.held), len(cedar.node.jobs.held)) == (0, 1)
        assert (await cedar.client.keys()).node in await omview(ash, ROOT, "key", "share", "3")
        assert [(one.places.state / CLUSTER_KEY).exists() for one in (birch, cedar)] == [False, True]
        await omview(ash, ROOT, "forget", "--yes", "3")
        await ash.names("ash", "node-3")


async def an_invitation_is_taken_back() -> None:
    async with system_cluster(ash={}) as (ash,), system_cluster(birch={}) as (birch,):
        token, line = (await omview(ash, ROOT, "invite")).splitlines()
        for words in ("15 minutes", "one machine", "act as the users", "omview invite --revoke"):
            assert words in line
        await omview(ash, ROOT, "invite", "--revoke")
        await refused(birch.client.join(token), "refused the token")
