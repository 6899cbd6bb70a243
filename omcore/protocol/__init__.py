"""Wire formats: messages between nodes, requests from front ends, pod frames, and their encoding.

Released numbers and fields never change; a new field comes last and has a default.
"""
