"""Simulates thousands of nodes in virtual time with the engine's own state machines, without a network or clock.

    report = simulate(Plan(nodes=1024, window=128, loss=0.05))

    report = simulate_balance(BalancePlan(nodes=16, jobs=24))

    report = replay(recording, Policy.BALANCE, margin=1.3, seed=1)  # what a real cluster did

`clusters`, `net`, `balancing_cluster` and `workload` are its parts, for tests and benches.

It runs the real cores rather than a model of them, so that its results hold for the engine.  Every run is seeded, so a
failure can be repeated, which one among real machines seldom can.
"""
