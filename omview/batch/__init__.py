"""`omview batch`: one allocation of a Slurm job that outlives its time limit.  docs/slurm.md describes it."""
