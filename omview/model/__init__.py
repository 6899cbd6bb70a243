"""What screens show, computed from the engine's metrics.  Pure."""
