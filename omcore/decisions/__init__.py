"""Which job should move where and when, with the reasons: load figures, decisions and reservations.  Pure.

The engine uses `Balancer`; the other modules are its parts.

    exported = balancer.measure(load, parts)                 # once a second: the figure to gossip
    for output in balancer.tick(here, seen, jobs, now): ...  # right after
    answer = balancer.offered(offer, here, now)              # another node asks this one
    for output in balancer.answered(answer, now): ...        # another node answers this one

Each rule cites its source: MOSIX's load figures and margin, Harchol-Balter's and Downey's age rule,
memory ushering after Barak and Braverman, opportunity cost after Amir and others.
"""
