"""Limits, priorities and security labels.

These settings depend on the node as much as on the job, so they are not simply copied.  Only what differs from the
shim's value is carried, and the rest is the new node's default.  A confinement that cannot be read, as Landlock's, is
refused rather than dropped, because the copy would be free.
"""
