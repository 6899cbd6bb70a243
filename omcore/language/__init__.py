"""Parsers for user input: filters, alert rules, host lists, node settings and job settings.  Pure.

The same words are typed in commands, in the app and in settings.  So they are parsed here, below both the engine and
the front ends, rather than by each of them.  The parser of host lists is our own, because the usual library is under
the GPL.
"""
