"""Open file state that CRIU changes or cannot save.

A descriptor that CRIU restores only nearly right fails silently: a timer never fires again, or an edge is reported
twice.  So such state is either set exactly or refused.  The shim borrows the job's descriptors and works on the open
files themselves while the job is stopped, or edits the images, so the program needs no library and no change.
"""
