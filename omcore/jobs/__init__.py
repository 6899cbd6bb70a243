"""Starting, storing and authorizing jobs.  `home/` and `runner/` hold the two sides of a job.

The two sides exchange the same messages whether they are on one node or on two, so a job at home is no special case of
the protocol.  A job knows neither other jobs nor the code that moves it.  That code is in the layers above, which it
reaches only through `components.py`.
"""
