"""Parsers for user input: filters, alert rules, host lists, node settings and job settings.  Pure."""
