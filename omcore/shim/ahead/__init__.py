"""Copy ahead: a job's memory goes to the destination while it runs, and CRIU saves only what changed since.

One rule keeps that exact: CRIU skips a page only if the page is still write-protected, and was read into the store
(`ahead.img`) after it was protected.  Every other page is CRIU's, as in a plain move.

The job keeps all of its memory until the commit, so a broken link costs only the attempt.  Fetching pages after
the job has resumed (post-copy) was rejected: it needs root, and a failure of the network would kill the job.
"""
