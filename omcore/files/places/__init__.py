"""Decides which of a job's places come from its home, and which are the node's: see docs/design/file-service.md.

`survey` looks at a machine, `proof` tells which mounts two machines share, and `table` decides.  The last two are pure.
`passages` keeps the ways to shared disks out of the view.
"""
