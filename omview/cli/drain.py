"""`omview drain` and `undrain`: empties a node before a reboot, and brings jobs back.  See docs/reference/json.md."""

from __future__ import annotations

from functools import partial

import click

from omcore.client import Client
from omcore.common.text import clean
from omcore.errors import OmError
from omcore.types import ClusterView, DrainRow, DrainView, Leaving, NodeState, replace
from omcore.types.losses import ANY_LOSS
from omview import format as fmt
from omview import own_programs
from omview.cli import drain_programs
from omview.cli.connect import first_view, with_client
from omview.cli.drain_to_disk import DrainToDisk
from omview.cli.find import find_node, find_nodes, is_node_list, node_name
from omview.cli.losses import drain_asking, yes_option
from omview.cli.output import Cell, Column, as_json, print_json, print_table
from omview.cli.sizes import seconds
from omview.json_text import Json
from omview.model.home_files import pausing_words
from omview.model.terminals import ways_back, without_terminal
from omview.own_programs import Programs


@click.command()
@click.argument("node")
@click.option("--deadline", callback=seconds, metavar="TIME", help="Stop moving jobs after this time: 90s, 5m, 2h.")
@click.option("--dry-run", is_flag=True, help="Show the plan; change nothing.")
@click.option("--last", is_flag=True, help="Show what happened to the jobs at the last shutdown or drain.")
@click.option("--suspend", is_flag=True, help="Suspend the node's own jobs that cannot leave; undrain resumes them.")
@click.option(
    "--adopt", is_flag=True, help="Take along your other programs and busy shells; they cannot use sudo then."
)
@click.option(
    "--strict", is_flag=True, help="Exit with status 1 also if a reboot would end a program, or a pipe of a job."
)
@yes_option
@as_json
def drain(
    node: str,
    deadline: float,
    dry_run: bool,
    last: bool,
    suspend: bool,
    adopt: bool,
    strict: bool,
    yes: bool,
    as_json: bool,
) -> int:
    """Move all jobs off NODE, and keep new ones away until `omview undrain NODE`.

    The plan is printed first: where each job goes, how long it is frozen, and which jobs cannot move. Exit status 0
    means that no job is left on NODE, and that every moved job was seen running elsewhere. Jobs that use the files of
    NODE are named: they pause while it is off. ^C does not stop the drain; undrain does.

    If a job would lose something, you are asked first. Without a terminal, it stays unless you give --yes.
    """
    if last and (dry_run or deadline or suspend or adopt or strict or yes):
        raise click.UsageError("--last cannot be used with other options")
    return _carry_out(
        node,
        "look" if last else "plan" if dry_run else "drain",
        deadline,
        as_json,
        suspend=suspend,
        adopt=adopt,
        strict=strict,
        yes=yes,
    )


@click.command()
@click.argument("node")
@yes_option
@as_json
def undrain(node: str, yes: bool, as_json: bool) -> int:
    """Let NODE accept jobs again, and bring back the drained jobs that have not moved since."""
    return _carry_out(node, "undrain", 0.0, as_json, yes=yes)


def carry_out(where: str, what: str, as_json: bool, yes: bool = False) -> int:
    """Run expel, bring, isolate or rejoin on a node, or on each node of a list in turn. Return 1 if any failed."""
    view = with_client(first_view)
    if not is_node_list(view, where):
        return _carry_out(where, what, 0.0, as_json, yes=yes)
    results: list[tuple[int, Json]] = []
    for node in find_nodes(view, where):
        try:
            results.append(_follow(str(node.number), what, 0.0, as_json, yes=yes))
        except OmError as error:
            results.append((1, None))
            click.echo(f"omview: {node.name}: {error.text}", err=True)
    if as_json:
        print_json([report for _, report in results if report])
    return max((status for status, _ in results), default=1)


def drain_here(deadline_s: float) -> int:
    """Move the jobs of this machine elsewhere, because it shuts down."""
    return _carry_out("", "shutdown", deadline_s, False)


def _carry_out(
    word: str,
    what: str,
    deadline_s: float,
    as_json: bool,
    suspend: bool = False,
    adopt: bool = False,
    strict: bool = False,
    yes: bool = False,
) -> int:
    status, report = _follow(word, what, deadline_s, as_json, suspend=suspend, adopt=adopt, strict=strict, yes=yes)
    if as_json and report:
        print_json(report)
    return status


def _follow(
    word: str,
    what: str,
    deadline_s: float,
    as_json: bool,
    suspend: bool = False,
    adopt: bool = False,
    strict: bool = False,
    yes: bool = False,
) -> tuple[int, Json]:
    """Run a drain or similar operation on one node. Return the exit status, and the report for --json or None."""
    disk = DrainToDisk(quiet=as_json)
    before = after = Programs()

    async def session(client: Client) -> tuple[ClusterView, DrainView | None]:
        nonlocal before, after
        view = await first_view(client)
        found = find_node(view, word) if word else next(node for node in view.nodes if node.me)
        if what in ("drain", "plan") and found.state is not NodeState.LOST:  # the engine refuses that one
            losses = ANY_LOSS if yes else ()
            before = after = await own_programs.find(client, found.number, losses)
            if adopt and what == "plan":
                after = await own_programs.foresee(client, before)
            elif adopt:
                after = await own_programs.adopt_all(client, before, losses)
        for proc in () if as_json else drain_programs.taken(before, after):
            click.echo(f"{'would adopt' if what == 'plan' else 'adopted'}  {own_programs.label(proc)}")
        printer = None if as_json else _DrainPrinter(view, what, after)
        last, accept = await drain_asking(
            partial(client.drain_node, str(found.number)), what, deadline_s, printer.tell if printer else None, yes=yes
        )
        if suspend and what == "drain" and last is not None:
            last = await disk.suspend(client, last, accept)
        if what == "drain" and found.state is not NodeState.LOST and after.are_none:
            after = await own_programs.find_later(client, found.number, before, accept)
        if printer is not None and last is not None and what != "look":
            printer.programs = after
            printer.tell(last)
        if suspend and what == "plan" and last is not None:
            disk.foresee(last)
        if what == "undrain":
            await disk.resume(client, found.number)
            closed = [job for job in without_terminal(view) if job.home == found.number]
            for line in () if as_json else ways_back(view, closed):
                click.echo(line)
        return view, last

    view, last = with_client(session)
    if last is None:
        return 1, None
    is_unsafe = last.dependent or after.failed or after.error or (strict and after.every)
    status = 1 if last.staying or last.late or last.unseen or disk.failed or ((adopt or strict) and is_unsafe) else 0
    report = {**drain_fields(view, last), **drain_programs.fields(last, before, after, strict)}
    return status, {**report, "suspended": [*disk.suspended], "resumed": [*disk.resumed]}


class _DrainPrinter:
    """Prints the plan, then each job when it has left or failed, then the result."""

    def __init__(self, view: ClusterView, what: str, programs: Programs) -> None:
        self.programs = programs
        self._view = view
        self._what = what
        self._planned = False
        self._printed: set[str] = set()

    def tell(self, now: DrainView) -> None:
        """Print what has changed in the latest drain report."""
        if self._what == "look":
            self._print_outcomes(now)
            return
        if self._what == "undrain":  # a suspended job cannot come back, but it has not ended
            asleep = {job.id for job in self._view.jobs if job.suspended}
            now = replace(now, rows=tuple(row for row in now.rows if row.job not in asleep))
        if not self._planned:
            self._planned = True
            self._plan(now)
        for row in now.rows:
            if row.state in (Leaving.LEFT, Leaving.ENDED) and row.job not in self._printed:
                self._printed.add(row.job)
                self._gone(row)
        if not now.running:
            self._end(now)

    def _print_outcomes(self, now: DrainView) -> None:
        """Print what became of the jobs in an earlier drain or shutdown."""
        if not now.rows:
            click.echo(f"No job has left {now.name} since, and none ended with it.")
        for row in now.rows:
            why = _why(row)
            if row.state is Leaving.LEFT:
                dest = "?" if row.dest is None else node_name(self._view, row.dest)
                click.echo(f"moved  {clean(row.name, 64)} -> {dest}")
            else:
                click.echo(
                    f"{row.state.value}  {clean(row.name, 64)}" + (f": it could not leave: {why}" if why else "")
                )

    def _plan(self, now: DrainView) -> None:
        going = [row for row in now.rows if row.state in (Leaving.WAITS, Leaving.MOVES, Leaving.LEFT)]
        columns = (
            Column("JOB"),
            Column("MEM", "right"),
            Column("TO"),
            Column("FROZEN", "right"),
            Column("WHY NOT", cut=True),
        )
        if now.rows:
            print_table(columns, [self._row(row) for row in now.rows])
        for row in now.rows:
            for loss in row.losses:
                click.echo(f"loss  {clean(row.name, 64)}: {clean(loss.text, 400)}")
        if going:
            click.echo(f"{_jobs(len(going))} to move, about {_about(now.expected_s)}")

    def _row(self, row: DrainRow) -> list[Cell | str]:
        stays = "" if row.state is not Leaving.STAYS else "is away" if row.away else "stays"
        return [
            Cell(row.name, "bold"),
            fmt.mem(row.rss_bytes),
            Cell(stays, "busy") if stays else "ended" if row.dest is None else node_name(self._view, row.dest),
            "" if row.dest is None else f"{row.freeze_s:.1f} s",
            _why(row),
        ]

    def _gone(self, row: DrainRow) -> None:
        if row.state is Leaving.ENDED:
            click.echo(f"ended  {clean(row.name, 64)}")
        else:
            dest = "?" if row.dest is None else node_name(self._view, row.dest)
            click.echo(f"moved  {clean(row.name, 64)} -> {dest}  {row.total_s:.1f} s")

    def _end(self, now: DrainView) -> None:
        name, left = now.name, sum(row.state is Leaving.LEFT for row in now.rows)
        for row in now.staying if self._what != "plan" else ():
            click.echo(
                f"omview: {clean(row.name, 64)} {f'needs {name}' if row.away else 'stays'}: {_why(row)}", err=True
            )
        for row in now.unseen:
            click.echo(f"omview: {clean(row.name, 64)} left, but {clean(row.unseen, 200)}", err=True)
        if now.staying or self._what == "plan":
            if self._what != "plan":
                words = f"{name} is not done: {now.obstacle}"
            elif stay := sum(not row.away for row in now.staying):
                words = f"{name} would not be empty: {_jobs(stay)} would stay"
            else:
                words = f"{name} would be empty" + (f", but {now.obstacle}" if now.staying else "")
            click.echo(words + (", the deadline passed" if now.late else ""))
        elif now.unseen:
            click.echo(f"{name} is empty, but not all of its jobs were seen running elsewhere. See: omview jobs --all")
        elif self._what in ("drain", "shutdown"):
            them = "it" if left == 1 else "them"
            back = f" {_jobs(left)} moved away; omview undrain {name} brings {them} back." if left else ""
            is_safe = self.programs.are_none and not now.dependent and not now.daemons
            click.echo(f"{name} {'is empty and safe to reboot' if is_safe else 'is drained'}.{back}")
        else:
            click.echo(DONE[self._what].format(name=name, jobs=_jobs(left)))
            before = [word for node in self._view.nodes if node.name == name for word in node.info.settings.words]
            ended = {"undrain": "drain", "rejoin": "isolated"}.get(self._what)
            if ended and (still := [word for word in before if word != ended]):
                click.echo(f"Still set there: {', '.join(still)}. See: omview node {name}")
        for line in drain_programs.harm_lines(now, self.programs):
            click.echo(line)
        if now.daemons:
            click.echo(clean(own_programs.daemon_words(now), 2000))
        if self._what in ("drain", "plan", "shutdown") and now.pausing:
            click.echo(clean(pausing_words(now, most=20), 2000))
            if self._what != "shutdown":
                click.echo(f"Shut {name} down in order: a power cut or a reset would lose a job that is writing.")
        if self._what in ("drain", "plan") and (free := now.away - now.bound) > 0:
            terminals = (
                "Their terminals and outputs wait for it" if free != 1 else "Its terminal and output wait for it"
            )
            keep = "keeps" if free == 1 else "keep"
            click.echo(f"{_jobs(free)} of {name} on other nodes {keep} running while it is off. {terminals}.")
        if self._what in ("drain", "plan") and now.networks:
            click.echo(f"The connections of {_jobs(now.networks)} with --net home break when {name} goes off.")


DONE = {
    "undrain": "{name} accepts jobs again; {jobs} came back.",
    "expel": "{name} has no guests and takes none (block); {jobs} left it.",
    "bring": "All jobs of {name} are at home (lstay); {jobs} came.",
    "isolate": "{name} is on its own; {jobs} moved. omview node {name} rejoin ends it.",
    "rejoin": "{name} takes part again.",
}


def drain_fields(view: ClusterView, now: DrainView) -> dict[str, Json]:
    """Return a drain, planned or over, for --json."""
    return {
        "node": now.name,
        "what": now.what,
        "empty": not now.staying and not any(row.state in (Leaving.WAITS, Leaving.MOVES) for row in now.rows),
        "late": now.late,
        "expected_s": round(now.expected_s, 3),
        "away": now.away,
        "pausing": [*now.pausing],
        "daemons": [*now.daemons],
        "jobs": [
            {
                "job": row.job,
                "name": row.name,
                "home": node_name(view, row.home),
                "to": None if row.dest is None else node_name(view, row.dest),
                "state": row.state.value,
                "rss_bytes": row.rss_bytes,
                "freeze_s": round(row.freeze_s, 3),
                "total_s": round(row.total_s, 3),
                "why": row.why,
                "hint": row.hint,
                "unseen": row.unseen,
                "losses": [loss.text for loss in row.losses],
            }
            for row in now.rows
        ],
    }


def _why(row: DrainRow) -> str:
    return clean(row.why + (f" ({row.hint})" if row.hint else ""), 700) if row.why else ""


def _jobs(count: int) -> str:
    return fmt.count(count, "job")


def _about(length_s: float) -> str:
    return f"{max(1, round(length_s))} s" if length_s < 90 else f"{length_s / 60:.0f} min"
