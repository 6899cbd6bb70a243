"""What a job reads in /proc where the kernel would tell it something else than before a move."""
