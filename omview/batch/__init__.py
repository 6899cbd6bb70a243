"""`omview batch`: one allocation of a Slurm job that outlives its time limit.  docs/reference/slurm.md describes it.

The job is saved to a file before the limit, and the next allocation resumes that.  Checkpoints would not do, because
they belong to one machine's engine.  Each allocation has an engine of its own, since a shared one would run the second
job in the first one's control group, and it would be killed with that.
"""
