"""The screens of the app, one file for each.

A screen draws its whole picture on one sheet, rather than being composed of Textual's widgets, and only the cells that
have changed are sent.  So a refresh is cheap even with thousands of processes.  Keys, footer and help come from one
table (`omview/commands.py`), so they cannot disagree.
"""
