"""Monitoring data, collected from all nodes: load, processes, sessions, hardware, history and alerts."""
