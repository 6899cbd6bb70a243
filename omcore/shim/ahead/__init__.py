"""Copy ahead: a job's memory goes to the destination while it runs, and CRIU saves only what changed since.

One rule keeps that exact: CRIU skips a page only if the page is still write-protected, and was read into the store
(`ahead.img`) after it was protected.  Every other page is CRIU's, as in a plain move.
"""
