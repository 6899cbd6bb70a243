"""The first process of a pod: holds the job's streams, runs CRIU, outlives the engine.

The job's streams and exit status belong to this process rather than to the engine, so that an engine can be restarted
under a running job.  If it exits, the kernel kills the job, so no error may end it.  It imports everything before it is
forked, since a pod may not see omview's files.
"""
