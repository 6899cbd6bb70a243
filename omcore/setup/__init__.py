"""Preparing machines: this one, others over ssh, and a lab of test hosts."""
