"""The rows for sockets: families, types and protocols, states of TCP, and what waits in their queues."""

from __future__ import annotations

from omcore.checkpoint.table.proofs import HELD, WORDS_ONLY, io, kind, loss, refusal, state
from omcore.checkpoint.table.row import (
    AS_ROOT,
    WITHOUT,
    carried,
    changed,
    lost,
    refused,
    unknown,
    unseen,
    words,
)
from omcore.errors import IN_A_MOMENT

ROWS = (
    carried(
        words("socket", "unix/stream unix/dgram unix/seqpacket"),
        "unix sockets inside the job, with their unread messages",
        HELD,
    ),
    carried(("socket inet/stream/6", "tcp close"), "TCP sockets without a connection", HELD),
    carried("tcp established", "TCP connections inside the job, or in a network of its own", kind("tcp-inside")),
    carried(
        words("tcp", "fin_wait1 fin_wait2 close_wait last_ack closing syn_sent"),
        "half-open and half-closed connections in a network of its own",
        "tests/io/test_table.py::test_half_closed_connections_go_along_in_a_network_of_its_own",
    ),
    carried((), "half-closed connections inside the job", state("half_closed_connection")),
    carried((), "a connection that is over, with its unread bytes", state("finished_connection")),
    carried("tcp listen", "a listening port in a network of its own", kind("tcp-multipath-own")),
    carried(
        words("socket", "inet/dgram/17 inet/dgram/1 inet/dgram/58 inet/raw packet"),
        "UDP, ping, raw and packet sockets",
        HELD,
    ),
    carried((), "unread UDP datagrams that came over loopback, up to 1 MiB", state("unread_datagrams")),
    changed(
        "socket netlink",
        "netlink sockets",
        "They speak to the new kernel, under another port number if theirs is taken.",
        HELD,
    ),
    refused(
        "socket inet/stream/262",
        "multipath TCP",
        "{owner} uses multipath TCP, which cannot be saved ({thing})",
        "Programs in Go do without when started with GODEBUG=multipathtcp=0, or by omview run --net home.",
        kind("tcp-multipath"),
        code="multipath",
    ),
    refused(
        words("socket", "vsock alg xdp bluetooth can tipc rds key inet/stream/132 inet/seqpacket/132"),
        "sockets of vsock, the kernel's ciphers, XDP, Bluetooth, CAN, TIPC, RDS, IPsec keys and SCTP",
        "{owner} has a socket that cannot be saved: {thing}",
        WITHOUT,
        refusal("socket_kind"),
        code="socket_kind",
    ),
    refused(
        "unix_external",
        "a unix socket to a program outside the job",
        "{owner} is connected to {thing} on this node",
        "Desktop, DBus and ssh-agent connections cannot move: run it without.  sssd hangs up after an idle minute.",
        kind("unix-outside"),
    ),
    refused(
        "tcp_established",
        "a TCP connection to the outside",
        "{owner} has an open connection to {thing}",
        "It can move when that is closed; omview migrate --tcp close breaks it, omview run --net home keeps it.",
        kind("tcp-outside"),
    ),
    refused(
        "tcp_inside",
        "in an ordinary user's job, an inner connection that is not on loopback or has over 128 KiB unread",
        "{owner} has a connection inside the job, to {thing}, which cannot be saved without root",
        "omview run --net home gives it a network of its own.",
        io("preflight", "connections_inside_need_root_or_a_network_of_their_own"),
    ),
    refused(
        "tcp_calling",
        "a connection to the job's own port that is not accepted yet",
        "{owner} has an open connection to {thing}",
        IN_A_MOMENT,
        io("preflight", "a_call_to_itself_that_is_not_accepted_yet_passes"),
        code="tcp_established",
    ),
    refused(
        "tcp_waiting",
        "a TCP caller that waits to be accepted",
        "{owner} has not accepted a connection that waits at {thing}",
        IN_A_MOMENT,
        refusal("tcp_waiting"),
    ),
    refused(
        "tcp_reset",
        "an unread error of a broken connection",
        "{owner} has not read yet why one of its TCP connections broke",
        IN_A_MOMENT,
        refusal("tcp_reset"),
    ),
    refused(
        "unix_deleted",
        "a unix socket whose name was deleted, in an ordinary user's job",
        "{owner} has a socket whose name was deleted ({thing}), which cannot be saved without root",
        AS_ROOT,
        WORDS_ONLY,
    ),
    refused(
        "unix_relative",
        "a unix socket with a relative name in another directory, in an ordinary user's job",
        "{owner} made the socket {thing} in a directory that it has left, which cannot be saved without root",
        "Give it the whole path of the socket, from / on.",
        WORDS_ONLY,
    ),
    refused(
        "netlink_groups",
        "netlink groups above 32",
        "{owner} listens to kernel events (netlink) of a kind that cannot be saved",
        WITHOUT,
        refusal("netlink_groups"),
    ),
    refused(
        "netlink_unread",
        "unread netlink messages",
        "{owner} has not read yet what the kernel told it (netlink)",
        IN_A_MOMENT,
        refusal("netlink_unread"),
    ),
    refused(
        "unix_waiting",
        "a caller from outside that waits at a unix socket",
        "{owner} has not accepted a connection that waits at {thing}",
        IN_A_MOMENT,
        refusal("unix_waiting"),
    ),
    refused(
        "unix_queue",
        "several callers that wait at one unix socket",
        "{owner} has not accepted several connections at {thing}, and their order would be lost",
        IN_A_MOMENT,
        refusal("unix_queue"),
    ),
    refused(
        "unix_unaccepted",
        "bytes sent over a unix connection that is not accepted yet",
        "{owner} has sent something over a connection that is not accepted yet ({thing})",
        IN_A_MOMENT,
        refusal("unix_unaccepted"),
    ),
    refused(
        "unix_unread",
        "unread messages with the sender's credentials",
        "{owner} has not read yet messages that say who sent them ({thing})",
        IN_A_MOMENT,
        refusal("unix_unread"),
    ),
    refused(
        "udp_cork",
        "an unfinished datagram",
        "{owner} holds back a datagram that it has not finished (UDP_CORK)",
        IN_A_MOMENT,
        refusal("udp_cork"),
    ),
    lost(
        "tcp_closes",
        "TCP connections, with `--tcp close`",
        "TCP connection of {owner} to {thing} closes",
        "omview run --net home keeps connections.",
        io("pod_tcp", "an_outside_connection_is_closed_where_that_was_asked_for"),
    ),
    lost(
        "tcp_listen",
        "a listening port in the node's network",
        "{owner} listens on {thing}: after the move it is reached at the other node",
        "omview run --net home --port keeps a port at home.",
        kind("tcp-listener"),
    ),
    lost(
        "datagrams",
        "other unread datagrams; also those of loopback that are empty, whose ports another socket uses, or whose "
        "socket has control messages, `O_ASYNC`, a pending error, or by now another peer or device",
        "Datagrams that {owner} has not read when it is frozen may be lost ({thing})",
        "Keep it here (omview lock) if it must not miss one.",
        kind("udp"),
    ),
    lost(
        "multicast",
        "multicast groups",
        "{owner} has joined the multicast group {thing}, and hears nothing of it after the move",
        "Keep it here (omview lock), unless it joins again by itself.",
        loss("multicast"),
    ),
    lost(
        "unix_reset",
        "an unread reset of a unix connection",
        "{owner} has not read yet that a unix connection was reset, and reads a clean end instead",
        "Move it when it has read that.",
        loss("unix_reset"),
    ),
    unknown("socket inet/dgram/136", "a UDP-Lite socket"),
    unknown("ulp tls", "a connection that the kernel encrypts (kTLS)"),
    unseen(
        "programs outside that call the job's unix socket later, or send datagrams to it", "They get `ECONNREFUSED`."
    ),
    unseen("a unix datagram socket whose peer is closed", "The first write fails with `ENOTCONN`, not `ECONNREFUSED`."),
    unseen(
        "an empty message at the end of others in a unix socket", "It is gone. Any other empty one rolls the move back."
    ),
)
