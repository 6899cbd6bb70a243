"""The running node: creates all components, dispatches packets and requests, and ticks once a second."""
