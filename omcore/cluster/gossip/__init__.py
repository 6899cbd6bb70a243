"""Spreads load samples and detects failed nodes.  Pure: the engine passes in messages and the time.

The engine uses `Gossip`, which combines `Board` (loads) and `Members` (failure detection).  Clocks of different nodes
are never compared: each sample travels with its age.  A node that does not run at all for longer than the suspicion
timeout (at least 4 s up to 10 nodes, 8 s at 100) counts as lost until it responds again.
"""

from omcore.cluster.gossip.board import Board
from omcore.cluster.gossip.config import GossipConfig
from omcore.cluster.gossip.gossip import Gossip
from omcore.cluster.gossip.members import Members
from omcore.cluster.gossip.messages import Status
from omcore.cluster.gossip.outputs import (
    NodeBack,
    NodeJoined,
    NodeLeft,
    NodeLost,
    NodeSuspected,
    Output,
    Send,
)

__all__ = [
    "Board",
    "Gossip",
    "GossipConfig",
    "Members",
    "NodeBack",
    "NodeJoined",
    "NodeLeft",
    "NodeLost",
    "NodeSuspected",
    "Output",
    "Send",
    "Status",
]
