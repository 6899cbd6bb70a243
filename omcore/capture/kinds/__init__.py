"""The kinds of state that CRIU loses or changes.  `omcore/capture/state.py` lists them."""
