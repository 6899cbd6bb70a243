"""Installing omview and CRIU on another machine through ssh."""
