"""A job's temporary files: which they are, how they move with it, and how they return home.

These files travel with the job rather than being served by its home, because creating small files over a network is
slow.  On their return they are merged rather than copied over, since others may have changed the same directory
meanwhile.  What the job has changed is applied, and what others have changed is never overwritten.
"""
