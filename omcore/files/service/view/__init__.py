"""A node's end of the file service."""
