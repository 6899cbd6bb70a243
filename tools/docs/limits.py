"""The manual's table of limits.  Each figure is read from the constant that the code obeys."""

from __future__ import annotations

import pkgutil

LEAD = "[Settings](settings.md) has the range of each setting, and [all users](all-users.md) the shares of a machine."
REFUSED, STAYS, OLDEST = "refused", "the job stays", "the oldest go"
ROWS = (
    ("a filter", "omcore.language.query:MOST_CHARS", "characters", REFUSED),
    ("an alert rule", "omcore.language.alert_rules:MOST_CHARS", "characters", REFUSED),
    ("a list of hosts", "omcore.language.hostlist:MOST_CHARS", "characters", REFUSED),
    ("a list of hosts, written out", "omcore.language.hostlist:MOST", "names", REFUSED),
    ("a number in a range of hosts", "omcore.language.hostlist:MOST_DIGITS", "digits", REFUSED),
    ("`run --time`", "omview.cli.sizes:MOST_DAYS_OF_A_JOB", "days", REFUSED),
    ("any other duration on the command line", "omview.cli.sizes:MOST_DAYS", "days", REFUSED),
    ("`config.toml`", "omcore.config:MOST_BYTES", "bytes", REFUSED),
    ("a node map", "omcore.cluster.discovery.map_file:MAX_MAP_BYTES", "bytes", REFUSED),
    ("a node map", "omcore.cluster.discovery.openmosix:MAX_LINES", "lines", REFUSED),
    ("a list for `omview add`", "omview.cli.add_list:MAX_HOSTS", "hosts", REFUSED),
    ("a list for `omview add`", "omview.cli.add_list:MAX_BYTES", "bytes", REFUSED),
    ("`join --token-file`", "omview.cli.membership:MOST_TOKEN_BYTES", "bytes", REFUSED),
    ("a backup of the cluster key", "omview.cli.key:MAX_FILE_BYTES", "bytes", REFUSED),
    ("a recording", "omview.cli.sim:MOST_RECORDING_BYTES", "bytes", REFUSED),
    ("a list for `run --each`", "omview.cli.list_file:MOST_LINES", "lines", REFUSED),
    ("a list for `run --each`", "omview.cli.list_file:MOST_BYTES", "bytes", REFUSED),
    ("`run --each -j`", "omcore.types.queue:MOST_AT_ONCE", "at a time", REFUSED),
    ("a command in a list that the engine keeps", "omcore.types.queue:LONGEST_COMMAND", "bytes of UTF-8", REFUSED),
    (
        "a user's lists and single jobs in one queue",
        "omcore.scheduling.queue.limits:MOST_OF_A_USER",
        "entries",
        REFUSED,
    ),
    (
        "a user's lists with their output, in an engine for all",
        "omcore.scheduling.queue.queue:USER_BYTES",
        "bytes",
        "output is not kept",
    ),
    ("`run --keep`", "omcore.types.checkpoints:MOST_KEPT", "checkpoints", REFUSED),
    ("arguments and environment with `run --on`", "omcore.jobs.start:MAX_LAUNCH_BYTES", "bytes", REFUSED),
    ("a job's name", "omcore.jobs.job_names:LONGEST", "characters", REFUSED),
    ("a job's forwarded ports", "omcore.language.ports:MOST_PORTS", "ports", REFUSED),
    ("a job's parts", "omcore.protocol.messages.parts:MOST_PARTS", "parts", "no more leave"),
    ("files in `/tmp`, `/var/tmp` and `/dev/shm`", "omcore.capture.temp_files.places:MOST_ENTRIES", "files", STAYS),
    ("a deleted file that a job has open", "omcore.preflight.inventory:GHOST_LIMIT_BYTES", "bytes", STAYS),
    ("the saved copies that a resumed job takes along", "omcore.files.copies:MAX_FILES", "files", STAYS),
    ("the saved copies that a resumed job takes along", "omcore.files.copies:MAX_BYTES", "bytes", STAYS),
    ("a lab", "omcore.setup.lab.cluster_plan:MAX_HOSTS", "hosts", REFUSED),
    ("a simulation of balancing", "omcore.simulator.balance:MOST_NODES", "nodes", REFUSED),
    ("a simulation of balancing", "omcore.simulator.balance:MOST_JOBS", "jobs", REFUSED),
    ("a simulation of gossip", "omcore.simulator.gossip:MOST_NODES", "nodes", REFUSED),
    ("a simulation of gossip", "omcore.simulator.gossip:MOST_ROUNDS", "rounds", REFUSED),
    ("a request to the engine", "omcore.protocol.codec:MAX_CONTROL_BYTES", "bytes", REFUSED),
    ("a message between nodes", "omcore.protocol.codec:MAX_PEER_BYTES", "bytes", REFUSED),
    ("a user's open requests", "omcore.runtime.user_shares:OPEN_REQUESTS", "requests", REFUSED),
    ("a user's results, in an engine for all", "omcore.scheduling.queue.results:USER_BYTES", "bytes", OLDEST),
    ("a user's other ended jobs, with their output", "omcore.engine.node.job_manager:KEEP_ENDED", "jobs", OLDEST),
    ("a user's records of ended jobs that never moved", "omcore.engine.node.spent_records:KEPT", "records", OLDEST),
    ("a user's records of moved jobs, each kept for an hour", "omcore.jobs.guests:MOST_RECORDS", "records", REFUSED),
    ("the metrics port", "omcore.monitor.metrics:MOST_CONNECTIONS", "connections", OLDEST),
    ("the metrics port", "omcore.monitor.metrics:CONNECTIONS_PER_S", "new connections a second", "they wait"),
    ("`relay.log`", "omcore.pods.home_network.relays:LOG_BYTES", "bytes", "its end becomes `relay.log.1`"),
)


def page(made: str) -> str:
    """Return the page; `made` says where it comes from."""
    rows = (f"| {what} | {_amount(pkgutil.resolve_name(name), unit)} | {then} |\n" for what, name, unit, then in ROWS)
    return f"# Maximum sizes\n\n{LEAD}\n\n{made}\n\n| what | at most | beyond that |\n|---|---|---|\n{''.join(rows)}"


def _amount(number: int, unit: str) -> str:
    for shift, larger in ((30, "GiB"), (20, "MiB"), (10, "KiB")):
        if unit == "bytes" and not number % (1 << shift):
            return f"{number >> shift} {larger}"
    return f"{number:,} {unit}"
