"""What screen 1 shows at a glance: the room on each node, the lists, and many nodes side by side.

Screen 1 has to fit any cluster on one page, so these give a node or a list one short line rather than a card.  Beyond a
few nodes, rows are easier to compare than cards.
"""
