"""`omview sim`: simulates clusters in virtual time, and compares the results with formulas and with free moves."""

from __future__ import annotations

from math import inf

import click

from omcore.common.text import NotText, decode
from omcore.errors import OmError, RemoteProtocolError, UsageError
from omcore.protocol.codec import from_json
from omcore.simulator.ages import Ages
from omcore.simulator.balance import BalancePlan, BalanceReport, simulate_balance
from omcore.simulator.balancing_cluster import Outcome, Policy
from omcore.simulator.gossip import Detection, Expected, GossipScenario, Report, Split, simulate
from omcore.simulator.recording import Recording, ReplayReport, replay
from omview.cli import progress
from omview.cli.input_files import read_at_most
from omview.cli.output import Column, as_json, print_json, print_table
from omview.cli.sizes import mebibytes
from omview.json_text import Json

MOST_RECORDING_BYTES = 512 << 20

Row = tuple[str, float | None, float | None, float | None]

seed_option = click.option("--seed", type=int, default=1, show_default=True, metavar="S", help="Random seed.")
policy_option = click.option(
    "--policy",
    type=click.Choice([policy.value for policy in Policy]),
    default=Policy.BALANCE.value,
    show_default=True,
    help="Policy that places and moves the jobs.",
)
margin_option = click.option(
    "--margin",
    type=float,
    default=1.3,
    show_default=True,
    metavar="M",
    help="Load difference that a move requires, in jobs.",
)


@click.group()
def sim() -> None:
    """Simulate a cluster with the engine's own algorithms, in virtual time and without a network."""


@sim.command()
@click.option("-n", "nodes", type=int, default=128, show_default=True, metavar="N", help="Number of nodes.")
@click.option("-w", "window", type=int, metavar="W", help="Entries per message (default: as in the engine).")
@click.option("--rounds", type=int, default=30, show_default=True, metavar="R", help="Number of intervals to measure.")
@seed_option
@click.option("--loss", type=float, default=0.0, metavar="P", help="Share of the messages that is lost, e.g. 0.05.")
@click.option("--dead", type=float, default=0.0, metavar="F", help="Share of the nodes that crash, e.g. 0.1.")
@click.option("--split", type=float, default=0.0, metavar="S", help="Split the network in two for this many seconds.")
@as_json
def gossip(
    nodes: int, window: int | None, rounds: int, seed: int, loss: float, dead: float, split: float, as_json: bool
) -> None:
    """Simulate the exchange of load reports: their age, the traffic, and how soon failed nodes are detected.

    Ages are in seconds; one gossip interval is one second. PREDICTED is this project's formula, PUBLISHED that of the
    MOSIX papers (2009). 10,000 nodes take some minutes and 3 GB of memory.
    """
    try:
        plan = GossipScenario(nodes, window, rounds, seed, loss=loss, dead=dead, split_s=split)
    except UsageError as error:
        raise click.UsageError(error.text) from error
    try:
        report = simulate(plan, progress.step)
    finally:
        progress.show()
    if as_json:
        print_json(report_fields(report))
    else:
        _show(report)


@sim.command()
@click.option("--nodes", type=int, default=16, show_default=True, metavar="N", help="Number of nodes.")
@click.option("--jobs", type=int, default=24, show_default=True, metavar="K", help="Number of jobs.")
@click.option(
    "--length",
    default="300",
    show_default=True,
    metavar="L",
    help="Seconds of work of a job: 300, uniform:0:600, pareto or pareto:0.1:10000.",
)
@click.option(
    "--born-on",
    type=click.Choice(["one", "all", "uneven"]),
    default="all",
    show_default=True,
    help="Where jobs start: on one node, round robin, or at random with weights that change every ten minutes.",
)
@click.option(
    "--busy", type=float, default=0.0, metavar="P", help="Let jobs arrive over time at this CPU utilisation, e.g. 0.5."
)
@click.option("--speeds", default="1", show_default=True, metavar="S,..", help="Speeds of the nodes, in turn.")
@click.option("--cores", type=float, default=1.0, show_default=True, metavar="C", help="Cores of each node.")
@click.option(
    "--mem",
    callback=mebibytes,
    default="64",
    show_default=True,
    metavar="SIZE",
    help="Memory of a job: 2G, or a number of MiB.",
)
@policy_option
@margin_option
@seed_option
@as_json
def balance(
    nodes: int,
    jobs: int,
    length: str,
    born_on: str,
    busy: float,
    speeds: str,
    cores: float,
    mem: int,
    policy: str,
    margin: float,
    seed: int,
    as_json: bool,
) -> None:
    """Simulate balancing, and compare it with no moves and with moves that cost nothing.

    The balancer is the engine's own. Jobs use one core each as long as they run; a job's move costs 0.3 s and the time
    that its memory takes at 110 MB/s.
    """
    try:
        plan = BalancePlan(
            nodes=nodes,
            jobs=jobs,
            length=length,
            born_on=born_on,
            busy=busy,
            speeds=_speeds(speeds),
            cores=cores,
            rss_bytes=mem << 20,
            policy=Policy(policy),
            margin=margin,
            seed=seed,
        )
    except OmError as error:
        raise click.UsageError(f"{error.text} {error.hint}".strip()) from error
    try:
        report = simulate_balance(plan, progress.step)
    finally:
        progress.show()
    if as_json:
        print_json(balance_fields(report))
    else:
        _show_balance(report)


@sim.command("replay")
@click.argument("file")
@policy_option
@margin_option
@seed_option
@as_json
def replay_file(file: str, policy: str, margin: float, seed: int, as_json: bool) -> None:
    """Replay a FILE from `omview record` under a balancing policy.

    Each job begins when and where it did, and computes as much as it did, without a pause; jobs that slept or waited
    look busier than they were.
    """
    try:
        with open(file, "rb") as source:
            if (data := read_at_most(source, MOST_RECORDING_BYTES)) is None:
                raise UsageError(f"{file} is larger than {MOST_RECORDING_BYTES >> 20} MiB.", "Record a shorter time.")
        recording = from_json(decode(data).encode(), Recording)
    except MemoryError:
        raise UsageError(f"{file} does not fit into memory.", "Record a shorter time.") from None
    except OSError as error:
        raise UsageError(f"{file} cannot be read: {error.strerror}.") from error
    except (RemoteProtocolError, NotText) as error:
        raise UsageError(f"{file} is not a recording.", "omview record makes one.") from error
    try:
        report = replay(recording, Policy(policy), margin, seed, progress.step)
    finally:
        progress.show()
    if as_json:
        print_json(replay_fields(recording, report))
        return
    click.echo(
        f"{len(recording.jobs)} jobs on {len(recording.nodes)} nodes in {recording.length_s:.0f} s, "
        f"{recording.moves} moves were seen, seed {seed}\n"
    )
    _show_runs(report.policy, report.outcome, report.static, report.optimal)


def replay_fields(recording: Recording, report: ReplayReport) -> Json:
    """Return the result of `omview sim replay` for --json."""
    return {
        "nodes": len(recording.nodes),
        "jobs": len(recording.jobs),
        "length_s": round(recording.length_s, 3),
        "moves_seen": recording.moves,
        "policy": report.policy.value,
        "makespan": round(report.outcome.makespan, 3),
        "optimal": round(report.optimal.makespan, 3),
        "static": round(report.static.makespan, 3),
        "migrations": report.outcome.migrations,
        "moves_back": report.outcome.moves_back,
        "mean_slowdown": round(report.outcome.mean_slowdown, 4),
        "mean_slowdown_optimal": round(report.optimal.mean_slowdown, 4),
        "mean_slowdown_static": round(report.static.mean_slowdown, 4),
    }


def _speeds(text: str) -> tuple[float, ...]:
    try:
        return tuple(float(speed) for speed in text.split(","))
    except ValueError:
        raise UsageError(f"--speeds {text} is not understood.", "Give numbers with commas: 1,1,2.5") from None


def balance_fields(report: BalanceReport) -> Json:
    """Return the result of `omview sim balance` for --json."""
    plan, outcome = report.plan, report.outcome
    return {
        "nodes": plan.nodes,
        "jobs": plan.jobs,
        "length": plan.length,
        "born_on": plan.born_on,
        "busy": plan.busy,
        "policy": plan.policy.value,
        "margin": plan.margin,
        "seed": plan.seed,
        "makespan": round(outcome.makespan, 3),
        "optimal": round(report.optimal.makespan, 3),
        "static": round(report.static.makespan, 3),
        "migrations": outcome.migrations,
        "moves_back": outcome.moves_back,
        "moves_most": outcome.moves_most,
        "mean_slowdown": round(outcome.mean_slowdown, 4),
        "mean_slowdown_optimal": round(report.optimal.mean_slowdown, 4),
        "mean_slowdown_static": round(report.static.mean_slowdown, 4),
    }


def _show_balance(report: BalanceReport) -> None:
    plan = report.plan
    click.echo(
        f"{plan.jobs} jobs of length {plan.length}, born on {plan.born_on}, {plan.nodes} nodes of {plan.cores:g} "
        f"{'core' if plan.cores == 1 else 'cores'}, seed {plan.seed}\n"
    )
    _show_runs(plan.policy, report.outcome, report.static, report.optimal)


def _show_runs(policy: Policy, outcome: Outcome, static: Outcome, optimal: Outcome) -> None:
    runs: list[tuple[str, Outcome]] = [
        (policy.value, outcome),
        ("static: nothing moves", static),
        ("optimal: free moves", optimal),
    ]
    columns = [
        Column(""),
        Column("LAST ENDS, s", "right"),
        Column("SLOWDOWN", "right"),
        Column("MOVES", "right"),
        Column("BACK", "right"),
    ]
    print_table(
        columns,
        [
            [
                name,
                _figure(one.makespan),
                f"{one.mean_slowdown:.2f}",
                "" if one is optimal else str(one.migrations),
                "" if one is optimal else str(one.moves_back),
            ]
            for name, one in runs
        ],
    )


def report_fields(report: Report) -> Json:
    """Return the result of `omview sim gossip` for --json."""
    plan, traffic = report.plan, report.traffic
    return {
        "nodes": plan.nodes,
        "window": report.window,
        "rounds": plan.rounds,
        "seed": plan.seed,
        "loss": plan.loss,
        "dead": plan.dead,
        "split_s": plan.split_s,
        **_ages(report.ages),
        "predicted": _expected(report.predicted),
        "published": _expected(report.published),
        "messages_per_node_s": round(traffic.messages, 4),
        "bytes_per_node_s": round(traffic.bytes, 1),
        "board_messages_per_node_s": round(traffic.board_messages, 4),
        "board_bytes_per_node_s": round(traffic.board_bytes, 1),
        "detection": None if report.detection is None else _detection(report.detection),
        "split": None if report.split is None else _split(report.split),
        "false_suspicions": report.false_suspicions,
        "false_deaths": report.false_deaths,
    }


def _ages(ages: Ages) -> dict[str, Json]:
    return {
        "avg_age": round(ages.average, 4),
        "max_age": round(ages.greatest, 3),
        "p50": round(ages.p50, 3),
        "p90": round(ages.p90, 3),
        "p99": round(ages.p99, 3),
    }


def _expected(expected: Expected) -> dict[str, Json]:
    return {
        "avg_age": None if expected.average is None else round(expected.average, 4),
        "max_age": None if expected.greatest is None else round(expected.greatest, 3),
    }


def _detection(found: Detection) -> dict[str, Json]:
    return {
        "crashed": found.crashed,
        "suspected_s": _rounded(found.suspected_s),
        "first_s": _rounded(found.first_s),
        "first_p95_s": _rounded(found.first_p95_s),
        "everybody_s": _rounded(found.everybody_s),
        "everybody_most_s": _rounded(found.everybody_most_s),
        "predicted_first_s": round(found.predicted_first_s, 3),
        "missed": found.missed,
    }


def _split(found: Split) -> dict[str, Json]:
    return {
        "for_s": found.for_s,
        **_ages(found.ages),
        "predicted": _expected(found.predicted),
        "heal_s": _rounded(found.heal_s),
    }


def _rounded(value: float | None) -> float | None:
    return None if value is None or value == inf else round(value, 3)


def _show(report: Report) -> None:
    plan, ages, traffic = report.plan, report.ages, report.traffic
    said = f"{plan.nodes} nodes, window {report.window}, {plan.rounds} intervals measured, seed {plan.seed}"
    if plan.loss:
        said += f", {plan.loss:.3g} of the messages lost"
    click.echo(f"{said}\n")
    rows: list[Row] = [
        ("average age, s", ages.average, report.predicted.average, report.published.average),
        ("oldest entry of a node, s", ages.greatest, report.predicted.greatest, report.published.greatest),
        ("half are younger than, s", ages.p50, None, None),
        ("90 % are younger than, s", ages.p90, None, None),
        ("99 % are younger than, s", ages.p99, None, None),
        ("load messages a node sends per s", traffic.board_messages, 1.0, 1.0),
        ("load bytes a node sends per s", traffic.board_bytes, None, None),
        ("all messages a node sends per s", traffic.messages, None, None),
        ("all bytes a node sends per s", traffic.bytes, None, None),
    ]
    if (found := report.detection) is not None:
        rows += [
            (f"{found.crashed} crashed: suspected after, s", found.suspected_s, None, None),
            ("first verdict after, s", found.first_s, found.predicted_first_s, None),
            ("known to all after, s", found.everybody_s, None, None),
            ("the last one after, s", found.everybody_most_s, None, None),
        ]
    if (split := report.split) is not None:
        rows += [
            ("cut in halves: average age, s", split.ages.average, split.predicted.average, None),
            ("oldest entry, s", split.ages.greatest, split.predicted.greatest, None),
            ("healed after, s", split.heal_s, None, None),
        ]
    rows += [
        ("wrongly suspected", float(report.false_suspicions), None, None),
        ("wrongly dead", float(report.false_deaths), 0.0, None),
    ]
    columns = [Column(""), Column("MEASURED", "right"), Column("PREDICTED", "right"), Column("PUBLISHED", "right")]
    print_table(columns, [[name, *map(_figure, values)] for name, *values in rows])
    if report.detection is not None and report.detection.missed:
        click.echo(f"\n{report.detection.missed} detections were still missing when the simulation ended.")
    if split is not None and split.heal_s is None:
        click.echo("\nThe cluster had not fully healed when the simulation ended.")


def _figure(value: float | None) -> str:
    if value is None or value == inf:
        return ""
    return f"{value:.2f}" if value % 1 and value < 1000 else f"{value:.0f}"
