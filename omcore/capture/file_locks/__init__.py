"""Moves a job's file locks so that no other program gets in between.

No call passes a lock to another machine.  So three rules together stand in for one:

    moments.py   a job is frozen when it holds no exclusive lock but those that it keeps for good
    handover.py  the destination asks for those before the original lets go, and keeps them for the copy
    listed.py    lists them with a stamp of each file, which shows whether somebody has got in all the same
"""
