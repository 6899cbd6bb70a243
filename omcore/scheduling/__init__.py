"""Where and when jobs run: placement, balancing, draining and the queue."""
