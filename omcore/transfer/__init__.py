"""The encrypted stream that carries the image of a job, its memory and files, from node to node."""
