"""Open file state that CRIU changes or cannot save."""
