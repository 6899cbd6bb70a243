"""Settings of the balancer."""

from __future__ import annotations

from math import isfinite

import msgspec

from omcore.errors import ConfigError
from omcore.types.balance import Price

FILL_BYTES_PER_S = 2.4e9
"""The rate at which pre-copied memory is loaded into a restored job, which is frozen meanwhile."""


class BalanceConfig(msgspec.Struct, frozen=True):
    """Settings of the balancer; durations in seconds, shares from 0 to 1, loads in jobs per core of speed 1.

    Raises ConfigError that names the key and what it allows.
    """

    margin: float = 1.3  # load difference required for a move, in units of the job's load at the destination
    fixed_s: float = 0.3  # what a move costs, however small the job
    bandwidth: float = 110e6  # bytes per second between nodes: what a job's size costs
    out_most: int = 16  # moves away at the same time
    in_most: int = 4  # guests on their way here at the same time
    asks_most: int = 3  # nodes asked in turn for one job before giving up for now
    answer_s: float = 2.0  # a node that has not answered after this has refused
    reserve_s: float = 10.0  # how long an accepted guest may take, at least
    stay_s: float = 5.0  # minimum stay after a move, or three times the move's cost if longer
    again_s: float = 5.0  # after a failed move, doubling each time
    again_most_s: float = 600.0
    usher_free: float = 0.10  # share of memory free at which jobs are sent away
    usher_until: float = 0.15  # target share of free memory; a node refuses a guest that would leave less
    usher_wait: float = 5.0  # PSI memory "some" in percent that counts as being out of memory
    opportunity: bool = False  # take the node whose cost rises least instead of any acceptable one

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            value = getattr(self, name)
            if not isfinite(value) or value < 0:
                raise ConfigError(f"balance.{name} = {value}", "it must be 0 or greater")
        if not 1.0 <= self.margin <= 2.0:
            raise ConfigError(
                f"balance.margin = {self.margin}",
                "allowed: 1 to 2; lower values move jobs back and forth, higher ones prevent moves",
            )
        for name in ("bandwidth", "out_most", "in_most", "asks_most", "answer_s", "reserve_s"):
            if getattr(self, name) <= 0:
                raise ConfigError(f"balance.{name} = {getattr(self, name)}", "it must be greater than 0")
        if not self.usher_free < self.usher_until < 1.0:
            raise ConfigError(
                f"balance.usher_until = {self.usher_until}",
                f"it must be more than usher_free ({self.usher_free}) and less than 1",
            )

    def cost_s(self, rss_bytes: int, measured: Price | None = None, spared_bytes: int = 0) -> float:
        """Return the expected freeze time for a job of this size; `spared_bytes` are copied while it runs."""
        fixed_s, rate = (measured.fixed_s, measured.rate_bps) if measured else (self.fixed_s, self.bandwidth)
        return fixed_s + (rss_bytes - spared_bytes) / rate + spared_bytes / max(rate, FILL_BYTES_PER_S)
