"""Starting, storing and authorizing jobs.  `home/` and `runner/` hold the two sides of a job."""
