"""What a job inherits from the caller of `omview run`, beyond its three standard streams."""
