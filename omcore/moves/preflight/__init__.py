"""Finding CRIU, and answering beforehand whether a process can move."""
