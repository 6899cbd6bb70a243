"""A job on its runner, the node where it runs: its pods, its output, and both ends of a move.

The runner's records are not synced to a disk.  They share a tmpfs with the pod and the images, since the copy dies with
its node anyway.  The state machine in `omcore.handoff` decides each step, and this package only carries it out.  So a
step that raises is just a failed step, after which the job is rolled back.
"""
