"""Provides the files that a job needs on its destination, by comparing them or shipping them into its pod."""
