"""Preparing machines: this one, others over ssh, and a lab of test hosts.

An ordinary user can do all of this except install the engine for all users.  omview brings what a machine lacks into
the user's own directories, rather than asking for a package manager, so the system's packages stay as they are.
"""
