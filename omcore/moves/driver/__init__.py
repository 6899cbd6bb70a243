"""Drives moves: preflight, forecasts, shipping files, and the decisions left to the user."""
