"""Moving a job: can it go, what would that mean, its files, and what only a person can decide."""
