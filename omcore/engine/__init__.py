"""The process that runs on each node: how it starts, and how its components are connected."""
