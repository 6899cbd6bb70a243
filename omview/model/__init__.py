"""What screens show, computed from the engine's metrics.  Pure.

This is kept out of the screens and widgets so that it can be tested with plain values, without starting Textual or an
engine.
"""
