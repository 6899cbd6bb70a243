"""Drives moves: preflight, forecasts, shipping files, and the decisions left to the user.

The state machine of a move only keeps it safe, and this package does all that needs I/O around it.  Whoever wants a
move asks the job's home, rather than moving the job itself.  So a user, the balancer and a drain pass the same checks,
and two of them cannot move one job at once.
"""
