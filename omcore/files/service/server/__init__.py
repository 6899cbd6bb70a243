"""Home's end of the file service.

The server runs as the owner, so the kernel decides what it may open.  It walks one name at a time and follows no link,
instead of opening paths that another node sends.  Each of home's mounts has a thread of its own, because with a common
one a stalled NFS would stop every job.
"""
