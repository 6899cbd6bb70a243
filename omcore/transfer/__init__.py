"""The encrypted stream that carries the image of a job, its memory and files, from node to node.

Images have a connection and a key of their own rather than sharing the nodes' packets, which are small and may be
dropped.  They go from memory to memory, and forked workers send them, so that the engine's loop is not held up.  Both
ends show the key before the job is frozen.
"""
