"""The engine's side of a pod: start it, find it again, talk to its first process."""
