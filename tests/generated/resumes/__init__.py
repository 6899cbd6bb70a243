"""Cases about what happens between an image of a job and its resume.

They have a program of their own: the interpreter of the other cases takes its orders from the terminal, and here the
terminal may go away.
"""
