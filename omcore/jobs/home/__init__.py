"""A job at its home: the journal, the terminal, and the decision who runs it."""
