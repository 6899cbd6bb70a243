"""The variant of `helper_main.py` that also runs the functions of `run_as.py`, loading 20 MiB of the engine."""

from omcore.users import helper_main, run_as


def main() -> None:
    """Import the functions that `run_as.py` runs as a user, and serve the engine's requests for them."""
    helper_main.ACTIONS.update(run_as.handlers())
    helper_main.main()
