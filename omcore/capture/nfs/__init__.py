"""Lets a job on a network file system see on its next node what it saw on the last one.

A client trusts what it knows of names and sizes for up to a minute, and only root can empty that cache.  But anybody
can have one path looked up again.  So the pod that a job leaves, or ends in, lists the paths that have changed lately
(`watch.py`) and those that the job uses (`used.py`), and the next pod asks the server about these (`image.py`).
"""
