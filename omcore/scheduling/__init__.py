"""Where and when jobs run: placement, balancing, draining and the queue.

There is no central scheduler.  Each home keeps its own queue, and each node grants its own resources, so that no node
is needed by all.  The queue, the balancers and moves draw on one ledger of a node's memory, since separate ones would
promise the same memory twice.
"""
