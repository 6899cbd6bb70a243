"""Starts a task without a fork of the shim, which would cost more than a short task itself."""
