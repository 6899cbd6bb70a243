"""Load figures of all nodes, and which nodes run.  Pure: the engine passes messages and the time in.

The engine uses `Gossip`.  `Board` (loads) and `Members` (failure detection) are its two halves.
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
