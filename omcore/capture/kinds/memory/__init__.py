"""What CRIU gets wrong about a job's memory, or cannot save without root.  `carried_memory.py` is the entry."""
