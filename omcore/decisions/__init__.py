"""Which job should move where and when, with the reasons: load figures, decisions and reservations.  Pure.

The engine uses `Balancer`; the other modules are its parts.

    exported = balancer.measure(load, parts)                 # once a second: the figure to gossip
    for output in balancer.tick(here, seen, jobs, now): ...  # right after
    answer = balancer.offered(offer, here, now)              # another node asks this one
    for output in balancer.answered(answer, now): ...        # another node answers this one

Each rule cites its source: MOSIX's load figures and margin, Harchol-Balter's and Downey's age rule,
memory ushering after Barak and Braverman, opportunity cost after Amir and others.

The rules take the time and the loads as arguments instead of reading them.  So the simulator runs the very code that
the engine runs, and a recording of a real cluster can be replayed with other settings.  There is no central scheduler:
each node decides about its own jobs, and the destination may refuse.
"""
