"""Checks what a job would lose on a destination.  Runs at the home, which has both nodes' preflight results."""

from __future__ import annotations

from collections.abc import Iterator

from omcore.jobs.network_options import NetworkOptions
from omcore.preflight.needs import Needs, copied_databases
from omcore.protocol.codec import unpack
from omcore.protocol.messages import Examined, NeedsChecked
from omcore.types import Check, Files


def left_behind(
    examined: Examined, answer: NeedsChecked, name: str, parted: bool, network: NetworkOptions, files: Files
) -> Iterator[Check]:
    """Yield checks for what the job cannot take to the node `name`.  `parted`: it is a part, or has parts."""
    needs, update = unpack(examined.needs, Needs), f"Update omview on {name}."
    if network.at_home and not answer.home_net:
        yield Check.refusal("home_net", f"{name} has an older omview, which does not support --net home", update)
    if parted and answer.apart is None:
        yield Check.refusal("parts", f"{name} has an older omview, which does not support parts", update)
    if (needs.worker or needs.has_workers) and not answer.workers:
        yield Check.refusal("parts", f"{name} has an older omview, which cannot forward a worker's calls", update)
    if needs.worker and files == "home":
        text = f"{needs.name} has its calls forwarded to its job, and cannot have its home's files as well"
        yield Check.refusal("home_files", text, "Move it with --files check, or --files ship.")
    if examined.apart is not None and answer.apart is None and needs.run_files:
        text = f"its files in /run stay behind: {name} has an older omview"
        yield Check.warning("run_private", text, update, loss=True)
    yield from copied_databases(needs, (*(examined.apart or ()), *(answer.apart or ())), files == "home")
