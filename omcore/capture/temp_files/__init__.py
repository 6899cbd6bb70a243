"""A job's temporary files: which they are, how they move with it, and how they return home."""
