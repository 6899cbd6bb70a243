"""State of a program that CRIU loses or changes, and that the shim carries over a move itself."""
