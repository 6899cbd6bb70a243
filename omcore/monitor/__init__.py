"""Monitoring data, collected from all nodes: load, processes, sessions, hardware, history and alerts.

Only loads are small enough for gossip.  Process lists are asked of each node while somebody looks, and travel as
differences, so that an unwatched cluster does not pay for them.  No node collects for the others: each records its own
events, and the others ask for those that they have missed.
"""
