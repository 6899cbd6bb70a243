"""The app's dialogs, and the engine requests that follow from their answers.

A dialog is kept beside the request that it leads to, rather than in a screen, because several screens offer the same
actions.  The request runs in a worker, so that a slow node does not hold up the app.
"""
