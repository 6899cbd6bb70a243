"""`omview batch`: one allocation of a Slurm job that outlives its time limit.  docs/reference/slurm.md describes it."""
