"""Slurm's commands on top of the queue, as far as workflow tools call them.  See docs/reference/slurm.md.

They keep no record of their own: a job of `sbatch` is one of the queue's batch jobs.  Tools call them often, so only
`links` and `sinfo` may import the client, asyncio or click at the top; each would slow every `squeue` down.

Workflow tools already speak Slurm, so this small, closed set of commands serves them all unchanged.  A plugin for each
tool was rejected, and so was a clone of Slurm, since none of them needs real partitions or accounts.  An option that is
not supported is refused by name rather than ignored.
"""
