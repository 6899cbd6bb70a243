"""Charts with a line for each node."""
