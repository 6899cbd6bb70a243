"""Loads all of omview before the first test, so that no module copies a test's patch and keeps it.

`from a import b` runs once.  If that is during a test that has replaced `a.b`, later tests get the replacement.
omview imports much only at its first use, by `lazy import` or inside a function.
"""

import importlib
import importlib.util
import types
from pathlib import Path

ROOT = Path(__file__).parents[2]


def module_names():
    paths = sorted([*ROOT.glob("omcore/**/*.py"), *ROOT.glob("omview/**/*.py")])
    if importlib.util.find_spec("textual_serve") is None:  # the extra `web`, which the emulated machines lack
        paths.remove(ROOT / "omview/web.py")
    names = [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in paths]
    return [name.removesuffix(".__init__") for name in names]


def lazy_names(module):
    return [name for name, value in vars(module).items() if isinstance(value, types.LazyImportType)]


def load_product():
    for module in map(importlib.import_module, module_names()):
        for name in lazy_names(module):
            getattr(module, name)
