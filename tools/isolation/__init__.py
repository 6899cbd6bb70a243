"""Gives each process that runs tests its own temporary directories, mounts, PIDs and network."""

ISOLATED = "OMVIEW_TEST_ISOLATED"
"""Is set where no further isolation is needed: inside of one, and on a virtual machine that exists for one run."""
