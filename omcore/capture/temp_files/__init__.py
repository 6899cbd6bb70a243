"""A job's temporary files: which they are, how they move with it, and how they return home.

They travel with a job that must not depend on its home, or cannot get its files, and in saves.
On their return they are merged rather than copied over, since others may have changed the same directory
meanwhile.  What the job has changed is applied, and what others have changed is never overwritten.
"""
