"""A node's end of the file service.

The view keeps what home has told until home recalls it, rather than for a fixed time, so old files open without a
message and changed ones are not stale.  All pods of a node share one view of a home, and so one cache.  Mounting is
left to a second process, because one that waits for its own FUSE mount cannot even be killed.
"""
