"""Records a frozen job's files (`open_files.py`), and makes them fit its image again (`rollback.py`).

An image holds a job's memory but not its files, so a job that resumed over newer files would repeat its writes and
still exit with 0.  Leaving that choice to the user was rejected, since nobody can make it without knowing how the
program writes.  So files are put back by what was recorded, and the user is asked only about a file that no record
decides.
"""
