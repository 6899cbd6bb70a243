"""What CRIU gets wrong about a job's memory, or cannot save without root.  `state.py` is the entry."""
