"""Random programs, run plainly and as jobs that move: see docs/testing.md."""
