"""A job as one file: `omview save`, `suspend` and `resume`.

The job's home does all of it, so a job that runs elsewhere comes home first, and so do its parts.  The job stays
frozen until the file is on the disk; any failure before that leaves it running.  Its open files are saved and put back
by `omcore.checkpoints.recovery`.

It is one file, rather than a checkpoint in an engine's state, because that state belongs to one machine: the next
allocation of a batch system would not find it.  Any engine of the same user can resume a file.
"""
