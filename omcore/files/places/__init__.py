"""Decides which of a job's places come from its home, and which are the node's: see docs/design/file-service.md.

`survey` looks at a machine, `proof` tells which mounts two machines share, and `table` decides.  The last two are pure.
`passages` keeps the ways to shared disks out of the view.

Equal paths do not show that two machines have the same files, so a place counts as shared only if that is proven.  All
else is home's, except for the system's directories.  Serving everything from home would be simpler, but a job on a
shared disk would then depend on its home without need.
"""
