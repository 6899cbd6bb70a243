"""The front ends of omview: the terminal app and the command line.

They reach the engine through `omcore.client` and its socket, as any other program does, and never through its inside.
So the same screens and commands serve an engine in this process, on this machine or behind ssh.  This file imports
nothing, because every command pays for it.
"""
