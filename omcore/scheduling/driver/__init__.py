"""Carries out the results of `omcore.decisions`: balancing, placement, draining and node settings.

The rules themselves stay pure, so that the simulator can run them.  A runner that wants a job to move reserves room at
the destination before any freeze, and then asks the job's home instead of moving it.  So the home's locks and checks
hold for the balancer and for a drain as they do for a user.
"""
