"""A job's network options, which nodes need to create its pods and to freeze it."""

from __future__ import annotations

import ipaddress

import msgspec

from omcore.errors import UsageError
from omcore.language.ports import checked_home_ports, parse_ports
from omcore.types import JobPort, RunSpec, replace

NET_FORMS = "host, home, none, own or own=ADDRESS"
TCP_CHOICES = ("refuse", "close")


class NetworkOptions(msgspec.Struct, frozen=True):
    """The network options that a job was started with; they apply on every node.

    `net` is "host" (its node's network), "home" (its home's, see `omcore/pods/home_network/`), "none" (loopback only)
    or "own" (an IPv4 address that moves with the job).
    """

    net: str = "host"
    address: str = ""
    tcp: str = "refuse"  # what open connections to the outside do with a move: forbid it, or break
    lazy: bool = False  # its moves have the shortest safe freeze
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


def checked_tcp(word: str) -> str:
    """Validate the value of `--tcp`; raises `UsageError`."""
    if word not in TCP_CHOICES:
        raise UsageError(f"There is no --tcp {word[:40]!r}.", f"It is one of: {', '.join(TCP_CHOICES)}")
    return word
