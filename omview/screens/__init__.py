"""The screens of the app, one file for each."""
