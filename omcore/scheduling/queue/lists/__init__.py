"""What only lists need: a file to which their lines append, and their place on disk when they are old.

Tasks that append to one file do so through one kernel, because two nodes would overwrite each other's lines, even on
NFS.  Old lists are shelved in the database rather than deleted or kept in memory, so their results stay and the engine
does not grow.
"""
