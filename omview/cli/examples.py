"""The Examples section of each command's help."""

from __future__ import annotations

import inspect

import click

EXAMPLES = {
    "run": (
        "-- ./simulate",
        "-d --name sim --checkpoint 10m -- ./simulate",
        "--on best -- sh -c 'make && make check'",
        "-q --cores 8 --mem 16G -- ./simulate",
        "-d --name sweep --each runs.txt",
        "-d --name sweep --each seeds.txt -- python3 simulate.py {}",
    ),
    "shell": ("",),
    "attach": ("sim",),
    "logs": ("-f sim", "sweep.17", "sweep --failed"),
    "kill": ("sim", "-9 sim", "-s STOP sim train"),
    "job": ("sim", "sim not birch,cedar", "sim priority 5 max-moves 2"),
    "wait": ("sim train", "sweep && ./plot"),
    "tasks": ("sweep", "sweep --failed"),
    "retry": ("sweep", "sweep.17"),
    "jobs": ("", "--all --json", "'movable cpu>50'"),
    "ps": ("--sort mem -n 10", "'cpu>50 user=ana node=gpu[1-4] !locked'"),
    "nodes": ("", "'load>1 free>4G !drain'"),
    "sessions": ("", "--json"),
    "alerts": ("", "'load>4 for 60s -> notify, migrate best'"),
    "metrics": ("", "--node birch --jobs"),
    "migrate": ("sim birch", "4711 birch", "sim home", "sim best --dry-run", "sim birch --files home", "--cancel sim"),
    "can-move": ("sim", "sim --to birch", "--name ffmpeg"),
    "lock": ("sim",),
    "unlock": ("sim",),
    "matrix": ("", "ash birch"),
    "node": ("birch", "all balance on", "birch lend 19:00-07:00"),
    "rebalance": ("--dry-run", ""),
    "best": ("", "--mem 8G -n 3"),
    "why": ("sim", "sim --until 03:00"),
    "decisions": ("--follow", "--until 'yesterday 22:15'"),
    "drain": ("birch --dry-run", "birch --deadline 5m", "birch --strict && ssh -t birch sudo reboot"),
    "undrain": ("birch",),
    "tell": ("birch 'Rebooting in 5 minutes'", "birch:pts/3 'Is this your job?'"),
    "disconnect": ("birch:pts/3",),
    "save": ("sim sim.saved",),
    "suspend": ("sim",),
    "resume": ("sim", "-d sim.saved"),
    "batch": ("-- ./simulate   # in a script for sbatch --requeue", "--dir saves     # resume the job saved there"),
    "checkpoint": ("sim",),
    "checkpoints": ("", "sim"),
    "restore": ("sim --dry-run", "sim --at 12:40 --on birch"),
    "resolve": ("sim source", "sim off birch", "sim takeover"),
    "add": ("birch", "ana@cedar", "--list hosts.txt"),
    "remove": ("birch",),
    "invite": ("", "--revoke"),
    "join": ("", "--token-file token.txt"),
    "leave": ("",),
    "forget": ("birch",),
    "key": ("show", "share birch"),
    "key show": ("",),
    "key export": ("cluster.key",),
    "key import": ("cluster.key",),
    "key share": ("birch",),
    "key rotate": ("", "--node"),
    "key accept": ("FINGERPRINT   # from omview key show on a keyholder",),
    "doctor": ("", "--fix"),
    "serve": ("--daemon", "--restart"),
    "service": ("install", "status"),
    "service install": ("", "--user"),
    "service status": ("",),
    "service remove": ("",),
    "completion": ("--install", "zsh"),
    "version": ("--json",),
    "help": ("moving", "key rotate", "firewall port"),
    "net": ("", "--json"),
    "board": ("", "--all"),
    "audit": ("-n 20",),
    "lab": ("up --jobs", "exec node1 -- omview", "down"),
    "lab up": ("-n 3 --cpu 0.5", "--jobs --set 'balance = true'"),
    "lab exec": ("node1 -- bash", "node2 -- omview jobs"),
    "lab off": ("node2",),
    "lab status": ("",),
    "lab down": ("", "--all"),
    "sim": ("gossip -n 300", "balance --nodes 8 --jobs 32"),
    "sim gossip": ("-n 300 --loss 0.05",),
    "sim balance": ("--nodes 8 --jobs 32 --speeds 1,2",),
    "sim replay": ("day.json",),
    "record": ("day.json",),
    "classic": ("install", "mosctl status"),
    "classic install": ("", "~/bin --without migrate"),
    "classic remove": ("",),
    "slurm": ("install",),
    "slurm install": ("", "~/bin"),
    "slurm remove": ("",),
    "proc": ("mount hpc",),
    "proc mount": ("hpc",),
    "proc unmount": ("hpc",),
}
"""The arguments of each example, by command."""
HEADING = "\n\n\b\nExamples:\n"


def add_examples(command: click.Command, path: str) -> None:
    """Append the examples to the help of a command and of its subcommands, once."""
    if path in EXAMPLES and command.help and HEADING not in command.help:
        lines = (f"  omview {path} {words}".rstrip() for words in EXAMPLES[path])
        command.help = inspect.cleandoc(command.help) + HEADING + "\n".join(lines)
    if isinstance(command, click.Group):
        for name, below in command.commands.items():
            add_examples(below, f"{path} {name}")
