"""A job on its runner, the node where it runs: its pods, its output, and both ends of a move."""
