"""Draws rows, bars, charts and tables. Widgets get their data from screens and never query the engine."""
