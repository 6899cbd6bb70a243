"""nodes.json, what a node knew of the others before its restart.  5f3bac1 stored any name that a node gave."""

from __future__ import annotations

from omcore.language.node_names import usable_name
from omcore.types import NodeInfo, replace


def upgrade(node: NodeInfo) -> NodeInfo:
    """Return a stored node with a name that commands accept."""
    is_stand_in = node.name == f"node {node.number}"  # for a member that has not introduced itself
    return node if is_stand_in else replace(node, name=usable_name(node.name))
