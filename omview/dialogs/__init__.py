"""The app's dialogs, and the engine requests that follow from their answers."""
