"""What draws: rows, bars, charts and tables.  Widgets get their data from screens and never ask the engine."""
