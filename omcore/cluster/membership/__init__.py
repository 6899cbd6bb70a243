"""Who belongs to the cluster, who may sign that, and where members can be reached."""
