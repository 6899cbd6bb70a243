"""The users' helper with the steps of `run_as.py`, for which it loads 20 MiB of the engine."""

from omcore.host.users import helper_main, run_as


def main() -> None:
    """Load all steps, and serve the engine."""
    helper_main.ACTIONS.update(run_as.handlers())
    helper_main.main()
