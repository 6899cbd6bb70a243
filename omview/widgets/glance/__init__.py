"""What screen 1 shows at a glance: the room on each node, the lists, and many nodes side by side."""
