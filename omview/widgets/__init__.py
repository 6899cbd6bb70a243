"""Draws rows, bars, charts and tables. Widgets get their data from screens and never query the engine.

Most of them are functions that draw on a `Sheet`, rather than Textual's widgets.  Textual's table took 86 ms or more
for each refresh of 2,000 rows, while two sheets are compared quickly, and a sheet can be tested without an app.
"""
