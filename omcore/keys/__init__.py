"""Proof of cluster membership: keys, passes, the roster and invitations (see docs/design/security.md).

Each node has a key of its own, and the cluster key only signs one pass for each.  A secret shared by all nodes would be
simpler, but a stolen node could then admit others, and removing it would mean new keys everywhere.  With passes it is
cut off alone.
"""
