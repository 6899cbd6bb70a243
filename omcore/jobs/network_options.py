"""A job's network options and the terms of a move, which nodes need to create its pods and to freeze it."""

from __future__ import annotations

import ipaddress
from typing import Annotated

import msgspec

from omcore.capture.temp_files.files import PLACES
from omcore.config import COMPRESS
from omcore.errors import UsageError
from omcore.jobs.info import About, checked_about
from omcore.language.ports import checked_home_ports, parse_ports
from omcore.pods.control.pod import Scratch
from omcore.protocol.codec import unpack
from omcore.types import PACE, JobPort, Pace, RunSpec, replace

NET_FORMS = "host, home, none, own or own=ADDRESS"
MOST_AHEAD_S = 86400.0
TCP_CHOICES = ("refuse", "close")
LEAST_RATE, MOST_RATE = 64 * 1024, 1 << 50  # bytes a second


class NetworkOptions(msgspec.Struct, frozen=True):
    """The network options that a job was started with; they apply on every node.

    `net` is "host" (its node's network), "home" (its home's, see `omcore/pods/home_network/`), "none" (loopback only)
    or "own" (an IPv4 address that moves with the job).
    """

    net: str = "host"
    address: str = ""
    tcp: str = "refuse"  # what open connections to the outside do with a move: forbid it, or break
    lazy: bool = False  # in a move, the job resumes before its memory has arrived
    ports: tuple[JobPort, ...] = ()  # they may change; only the home's list counts
    home_ports: tuple[int, ...] = ()

    @property
    def at_home(self) -> bool:
        """True if the job's traffic is routed through its home (`--net home`)."""
        return self.net == "home"

    @property
    def own_net(self) -> bool:
        """True if the job's pods have their own network namespace, whose connections move with the job."""
        return self.net != "host"


class AheadTerms(msgspec.Struct, frozen=True):
    """Limits of the copy-ahead rounds.  `left_s` is the time allowed for sending the remaining memory."""

    within_s: Annotated[float, msgspec.Meta(ge=0, le=MOST_AHEAD_S)]
    left_s: Annotated[float, msgspec.Meta(ge=0, le=MOST_AHEAD_S)]
    rss_bytes: int


class MoveTerms(msgspec.Struct, frozen=True):
    """The options of one move, sent by the home to source and destination.  Opaque to the state machine."""

    ties: NetworkOptions = msgspec.field(default_factory=NetworkOptions)
    tcp: str = "refuse"
    parcel: bytes = b""  # digest of the shipped files; b"" if there are none
    home: bytes = b""  # token of the endpoint for home's files, if they become the job's root
    pace: Pace = PACE
    lazy: bool = False
    park: bool = False  # home's disk has its images before its copy at the source is killed
    user: str = ""  # the job's owner, according to home's user database
    about: About = msgspec.field(default_factory=About)
    scratch: Scratch | None = None  # of its files in /tmp and its like; None: an engine is too old to take them along
    ahead: AheadTerms | None = None  # None: a plain or lazy move
    may_crowd: bool = False  # it may arrive although all cores are reserved
    unasked: bool = False  # no person has asked for it, so it must lose nothing
    allow_unknown: bool | None = None  # None: an older home, which does not say
    ships: bool = False  # `--files ship`: what the job writes must be the same file on both nodes
    streamed_bytes: int = 0  # of its memory that no image holds, in a streamed move: see `preflight/room.py`


def parse_network_options(net: str, tcp: str, lazy: bool = False) -> NetworkOptions:
    """Parse the user's network options, allowing "own" without an address; raises `UsageError`."""
    kind, _, address = net.partition("=")
    if kind not in ("host", "home", "none", "own") or (address and kind != "own"):
        raise UsageError(f"There is no --net {net[:40]!r}.", f"It is one of: {NET_FORMS}")
    if address:
        try:
            address = str(ipaddress.IPv4Address(address))
        except ValueError as error:
            text = f"{address[:60]!r} is not an IPv4 address."
            raise UsageError(text, "For example: --net own=192.168.1.50") from error
    return NetworkOptions(kind, address, checked_tcp(tcp), lazy)


def network_options_for(spec: RunSpec, usual: str = "host") -> NetworkOptions:
    """Return a new job's validated network options; `usual` is the default network.  Raises `UsageError`."""
    network = parse_network_options(
        usual if spec.net == "host" and not spec.net_chosen else spec.net, spec.tcp, spec.lazy
    )
    if (spec.ports or spec.home_ports) and not network.at_home:
        raise UsageError(f"--port and --home-port cannot be used with --net {network.net}.", "omview run --net home")
    return replace(network, ports=parse_ports(spec.ports), home_ports=checked_home_ports(spec.home_ports))


def checked(network: NetworkOptions) -> NetworkOptions:
    """Validate network options that another node sent; raises `UsageError`."""
    again = parse_network_options(
        f"{network.net}={network.address}" if network.address else network.net, network.tcp, network.lazy
    )
    if again.net == "own" and not again.address:
        raise UsageError("A job with --net own needs an address.")
    return replace(again, home_ports=checked_home_ports(network.home_ports))


def checked_pace(pace: Pace) -> Pace:
    """Validate a move's rate, freeze and compression options; raises `UsageError`."""
    if pace.rate and not LEAST_RATE <= pace.rate <= MOST_RATE:
        raise UsageError(f"A move cannot be limited to {pace.rate} bytes a second.", "64K or more, for example 50M.")
    if not 0 <= pace.freeze_s <= MOST_AHEAD_S:
        raise UsageError(f"A freeze cannot last {pace.freeze_s:g} seconds.", "For example: --freeze 0.5")
    if pace.compress not in ("", *COMPRESS):
        raise UsageError(f"There is no --compress {pace.compress[:40]!r}.", f"It is one of: {', '.join(COMPRESS)}")
    return pace


def checked_tcp(word: str) -> str:
    """Validate the value of `--tcp`; raises `UsageError`."""
    if word not in TCP_CHOICES:
        raise UsageError(f"There is no --tcp {word[:40]!r}.", f"It is one of: {', '.join(TCP_CHOICES)}")
    return word


def terms_of(spec: bytes) -> MoveTerms:
    """Decode and validate a move's terms, which may come from another node; raises `RemoteProtocolError`."""
    terms = unpack(spec, MoveTerms) if spec else MoveTerms()
    pace = checked_pace(terms.pace)
    about, scratch = checked_about(terms.about), terms.scratch
    if scratch is not None:
        scratch = replace(scratch, elsewhere=tuple(place for place in PLACES if place in scratch.elsewhere), others=())
    return replace(terms, ties=checked(terms.ties), tcp=checked_tcp(terms.tcp), pace=pace, about=about, scratch=scratch)
