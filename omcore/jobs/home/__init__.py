"""A job at its home: the journal, the terminal, and the decision which node runs it."""
