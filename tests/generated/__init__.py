"""Random programs, run plainly and as jobs that move: see docs/design/testing.md."""
