"""Takes checkpoints of running jobs, stores them on several nodes, and resumes lost jobs from them.

The move protocol allows one running copy in a generation.  A restart begins the next generation, by these rules:

1. Home's journal says that the job is lost: its runner has proved that, or a user has confirmed it.
2. A keeper may have taken the job over while home was down.  So each keeper has answered since home's engine
   started, or a person vouches for it.  No node that answers holds a copy, knows an end, or knows a later home.
3. The new runner opens a session, and answers no probe while that lasts.  Home's journal names it, synced.  Only then
   are files touched, under that session.  So its "no copy" stays true whatever message comes late.
4. Home tells the new generation to every node that may hold an old copy, until it answers.  That node ends the copy.

`verdict.py` alone judges 1 and 2; leases would be one more proof there.
"""
