"""Spreads load samples and detects failed nodes.  Pure: the engine passes in messages and the time.

The engine uses `Gossip`, which combines `Board` (loads) and `Members` (failure detection).  Clocks of different nodes
are never compared: each sample travels with its age.  A node that does not run at all for longer than the suspicion
timeout (at least 4 s up to 10 nodes, 8 s at 100) counts as lost until it responds again.

As in MOSIX, each node sends a window of its newest samples to another node in each interval.  So no node collects for
the others, and a node's messages do not grow in number with the cluster.  A serial number, not the age, tells which of
two samples is newer, because ages leave out the time spent on the way.
"""
