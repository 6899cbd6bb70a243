"""Returns a job's files in /tmp, /var/tmp and /dev/shm to their state in an image.  Blocking; runs as the job's owner.

A move merges these files, because what differs at home is the work of others.  Here it may be the job's own past or
future: what it left on this node, or wrote after the image.  So the image wins for the job's files, and only for those.
"""
