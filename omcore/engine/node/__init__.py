"""The running node: creates all components, dispatches packets and requests, and ticks once a second.

This is the only place that knows all components.  They are created in the order of their dependencies, and each gets
the context and the few others that it needs, rather than the whole node.  So its constructor shows what it depends on.
Each component's tick fails alone, so that one bug does not stop the node.
"""
