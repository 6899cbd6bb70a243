"""The deputy's start script, run by `python -I -S` without importing omcore or site-packages.

It only gives the modules beside it a package to live in; scripts are compiled on every start, modules are cached.
"""

import os
import sys


def main() -> None:
    """Import the deputy and run it.  Without arguments, only test the import."""
    package = type(sys)("omcore")
    package.__path__ = [os.path.dirname(os.path.dirname(os.path.abspath(__file__)))]
    sys.modules["omcore"] = package
    deputy = __import__("omcore.adoption.deputy", fromlist=["main"])
    if sys.argv[1:]:
        deputy.main(sys.argv[1:])


if __name__ == "__main__":
    main()
