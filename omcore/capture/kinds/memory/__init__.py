"""What CRIU gets wrong about a job's memory, or cannot save without root.  `carried_memory.py` is the entry.

An ordinary user's CRIU may not open /proc/PID/map_files, so it fails over mapped files that have no name.  Running it
as root was rejected, since a doctored image would then give root's rights.  Instead the shim traps CRIU's own calls and
answers them, and completes the images afterwards.  CRIU holds all processes meanwhile, so nothing can change in
between.
"""
