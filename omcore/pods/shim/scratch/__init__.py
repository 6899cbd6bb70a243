"""A job's files in /tmp and its like: which they are, how they travel, and how they come home."""
