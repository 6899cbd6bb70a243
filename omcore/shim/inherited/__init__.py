"""What a job inherits from the caller of `omview run`, beyond its three standard streams.

The job has one of the caller's files itself only if its node can open the very same one.  All else is forwarded through
a pipe, and only `omview run` touches the file.  A file that was merely opened by its name would not share its position
with the caller's other programs, and they would overwrite each other.
"""
