"""Charts with a line for each node.

plotext draws those with axes, and is imported only when one is shown, because that takes 130 ms.  The chart of screen 1
is drawn without it, since plotext would delay the app's start and triple the cost of each frame.
"""
