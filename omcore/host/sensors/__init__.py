"""What a node measures of itself: load, processes, jobs, hardware, and who is logged in.

psutil supplies what is read on demand, such as the hardware's figures and the interfaces' addresses.  The scan of all
processes is our own, because it runs all the time and psutil takes twelve times as long.  So is the list of
descriptors, where psutil leaves out pipes and would hang on a file whose server is gone.
"""
