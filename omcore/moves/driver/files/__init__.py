"""What goes to a destination before a job: the offer of home's files, and saved copies of libraries.

These are sent while the job still runs, and the move names them only by a token or a digest.  Sending them with the
images would add their time to the freeze.
"""
