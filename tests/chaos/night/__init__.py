"""A seeded night of mixed work and faults on four hosts, judged by the marks that the work writes; in `make chaos`."""
