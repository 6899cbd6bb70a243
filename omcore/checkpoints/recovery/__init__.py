"""Takes checkpoints of running jobs, stores them on several nodes, and resumes lost jobs from them.

The move protocol allows one running copy in a generation.  A restart begins the next generation, by these rules:

1. Home's journal says that the job is lost: its runner has proved that, or a user has confirmed it.
2. A keeper may have taken the job over while home was down.  So each keeper has answered since home's engine
   started, or a person vouches for it.  No node that answers holds a copy, knows an end, or knows a later home.
3. The new runner opens a restart session, during which it answers no probes.  It touches files only in that session,
   after home has synced it to the journal as the runner.  So no late message can falsify a "no copy" answer.
4. Home tells the new generation to every node that may hold an old copy, until it answers.  That node ends the copy.

`verdict.py` evaluates the nodes' replies for rules 1 and 2.
"""
