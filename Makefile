# Everything a developer or a newcomer types; `make help` lists it.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory
PYTHON ?= python3
# The account for generated tests. Make's own default is the assembler.
AS :=
BIN := .venv/bin
STAMP := .venv/.installed
# Three at a time, also on two cores: many tests wait.
PYTEST := $(BIN)/python -m pytest -n 3 --dist loadgroup --durations=8
SLURM := slurmctld slurmd sbatch=slurm-client munged=munge
FAST_TESTS := $(addprefix tests/,core cli view snapshots contract sim test_rules.py test_mechanisms.py test_attack_cases.py)

.PHONY: help venv apt criu demo test-fast test test-all compile-tests check docs test-install format bench bench-migrate bench-balance bench-spread bench-checkpoint bench-queue bench-caches bench-gossip bench-net bench-net-home test-net-home bench-loss bench-keys fuzz monkey test-guards test-suites test-generated test-kinds test-workloads test-arm test-kernels test-machines test-processors test-slurm chaos deputy screenshots build clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

venv: $(STAMP) ## Build the virtual environment .venv

$(STAMP): pyproject.toml tools/venv.sh
	@PYTHON="$(PYTHON)" bash tools/venv.sh
	@touch $@

apt: ## Install the Debian packages that the demo and the tests use (root; others are told which)
	@bash tools/apt.sh

criu: venv ## Get CRIU 4.2 or newer for this user, beside the system's packages
	@$(BIN)/python -P -m omcore.host.get_criu

demo: venv apt criu ## A cluster of three hosts on this machine, some jobs, and the app on the first
	@bash tools/demo.sh

test-fast: venv ## The tests that need neither CRIU nor root: three minutes at most
	@$(PYTEST) -m "not (long or slow or criu or lab)" $(FAST_TESTS)

test: venv apt criu ## What every change must pass: make check, the fast tests, real moves; 12 to 20 minutes on two cores
	@$(MAKE) -j2 check compile-tests
	@bash tools/apt.sh g++ parallel zsh
	@$(PYTEST) -rfEs -m "not long"

test-all: venv apt criu ## Every test, also those marked `long`
	@$(MAKE) -j2 check compile-tests
	@bash tools/apt.sh g++ parallel zsh $(SLURM) chromium slapd nscd nslcd=libnss-ldapd Rscript=r-base-core node=nodejs python3-sklearn python3-tqdm python3-torch python3-mpi4py
	@$(PYTEST)

# Once and beside the checks; otherwise each worker would compile all tests. The run itself reports errors.
compile-tests: venv
	@$(BIN)/python -m pytest --collect-only >/dev/null || true

check: venv ## Format, lint, types, import contracts, generated pages
	@$(BIN)/ruff format --check .
	@$(BIN)/ruff check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports
	@$(BIN)/python -m tools.docs --check

docs: venv ## Write the reference pages and the man pages from the code
	@$(BIN)/python -m tools.docs

test-install: venv apt criu ## Install the last commit by pipx, uv, a wheel and on conda's Python, and move jobs: INSTALL_PYTHON=/path/to/python INSTALL_CONDA="3.11 newest"
	@INSTALL_WAYS="pipx uv wheel conda" $(BIN)/python -m pytest -rsP tests/e2e/test_install.py

format: venv ## Rewrite the code in the house format
	@$(BIN)/ruff format .
	@$(BIN)/ruff check --fix .

bench: venv criu ## Measure the numbers the project promises, each against its reference
	@bash tools/apt.sh htop
	@$(BIN)/python -m tools.bench

bench-migrate: venv apt criu ## What moves cost, beside the same moves with bare CRIU: freeze, lazy, ten at once, a shim
	@bash tools/apt.sh g++ python3-numpy libopenblas0-pthread
	@$(BIN)/python -m tools.bench_migrate

bench-balance: venv ## Simulate the balancer at full size, beside reference figures
	@$(BIN)/python -m tools.bench_balance

bench-spread: venv apt criu ## The balancer and a drain with real jobs and moves in a lab of four hosts, beside the ideal: PARTS="pool task"
	@bash tools/apt.sh parallel python3-distributed python3-numpy
	@$(BIN)/python -m tools.bench_spread $(PARTS)

bench-checkpoint: venv apt criu ## What checkpoints cost: freeze, CPU, and the time to go on after a reboot
	@$(BIN)/python -m tools.bench_checkpoint

bench-queue: venv apt criu ## What the queue costs, beside GNU parallel and task-spooler: PARTS="waiting mixed owner trivial long"
	@bash tools/apt.sh parallel tsp=task-spooler
	@$(BIN)/python -m tools.bench_queue $(PARTS)

bench-shares: venv apt criu ## What one user can do to another, and what jobs leave in an engine (root): PARTS="abuse short sleeping"
	@$(BIN)/python -m tools.bench_shares $(PARTS)

bench-caches: venv apt criu ## What the caches of a network file system add to the end of a part
	@$(BIN)/python -m tools.bench_caches

bench-gossip: venv ## Simulate the gossip at full size, beside published figures; serf where it is installed
	@$(BIN)/python -m tools.bench_gossip

bench-net: venv ## 64 real engines on this machine: sockets, memory, CPU of each, and how soon a dead one is known
	@$(BIN)/python -m tools.bench_net

bench-net-home: venv apt criu ## What run --net home costs, beside pasta and the plain network: PARTS="idle cost stalls callers"
	@bash tools/apt.sh iperf3
	@$(BIN)/python -m tools.bench_net_home $(PARTS)

test-net-home: venv apt criu ## Move PostgreSQL, Redis, ssh, rsync and more with their connections; break a link for a minute
	@bash tools/apt.sh curl rsync redis-server go=golang-go pg_ctlcluster=postgresql
	@OMVIEW_TEST_NET_HOME=1 $(BIN)/python -m pytest tests/e2e/test_net_home_programs.py

bench-loss: venv apt ## A lab that loses every twentieth packet, for ten minutes: is anybody given up?
	@$(BIN)/python -m tools.bench_loss

monkey: venv ## 5,000 random keys, clicks and sizes, a seed after the other: SEEDS=1-4
	@$(BIN)/python -m tests.view.monkey --seeds $(or $(SEEDS),1)

test-kinds: venv apt criu ## Move programs that people run, as root and as a user; writes docs/what-moves.md: KINDS="redis java"
	@$(BIN)/python -m tools.kinds $(KINDS)
	@[ -n "$(KINDS)" ] || $(MAKE) test-suites
	@[ -n "$(KINDS)" ] || { bash tools/apt.sh parallel snakemake g++ ninja=ninja-build; $(BIN)/python -m pytest tests/e2e/test_spread.py tests/e2e/test_cached.py; }

test-workloads: venv apt criu ## 23 ordinary parallel programs under automatic balancing, one at a time
	@bash tools/apt.sh g++ parallel ffmpeg snakemake googletest libparallel-forkmanager-perl r-cran-future.apply $(addprefix python3-,distributed h5py optuna pandas pytest-xdist sklearn torch tqdm)
	@OMVIEW_TEST_WORKLOADS=1 $(BIN)/python -m pytest tests/e2e/test_balanced.py -k ordinary

test-generated: venv apt criu ## Random programs, plainly and moved, must do the same: MINUTES=60 AS=games SEEDS=1-20 EVENTS=resumes
	@$(BIN)/python -m tests.generated $(if $(EVENTS),--events $(EVENTS)) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(AS),--user $(AS)) $(if $(SEEDS),--seeds $(SEEDS))

test-suites: venv apt criu ## CPython's tests and stress-ng, plainly and always moving: SUITES="test_os mmap" AS=games
	@$(BIN)/python -m tests.generated.suites $(SUITES) $(if $(AS),--user $(AS))

test-guards: venv criu ## Take each security guard out in turn; its tests must fail (root): GUARDS="hidepid roles"
	@$(BIN)/python -m tools.guards $(GUARDS)

deputy: ## Build the small deputy of parts anew, after a change of deputy.c (gcc for x86_64 and aarch64)
	@bash tools/deputy.sh

bench-keys: venv ## From a key to the screen, with 2,000 processes and with 100,000
	@$(BIN)/python -m tools.bench_keys

test-arm: venv ## Move and adopt on aarch64, which QEMU plays (an hour): ARM="tests/io/test_adopt.py -k tree"
	@bash tools/apt.sh cpio qemu-system-aarch64=qemu-system-arm
	@bash tools/arm.sh $(or $(ARM),tests/io/test_pod_moves.py tests/io/test_pod_rootless.py tests/io/test_adopt.py)

test-kernels: venv criu ## Boot Debian's kernels under QEMU, and move jobs there as an ordinary user: KERNELS="5.10 6.1 6.12" QUICK=1
	@bash tools/apt.sh cpio depmod=kmod qemu-system-x86_64=qemu-system-x86 mke2fs=e2fsprogs
	@$(BIN)/python -m tools.kernels $(KERNELS) $(if $(QUICK),--quick)

test-machines: venv criu ## Two whole machines under QEMU: clocks, firewall, power cut, reboot, an hour of moves: MINUTES=5
	@bash tools/apt.sh mmdebstrap faketime qemu-system-x86_64=qemu-system-x86 debugfs=e2fsprogs
	@$(BIN)/python -m tools.machines $(SCENES)

test-processors: venv criu ## Move jobs between this processor and four that QEMU plays (root): CASES="frame program:lua"
	@bash tools/apt.sh mmdebstrap qemu-system-x86_64=qemu-system-x86 mke2fs=e2fsprogs
	@$(BIN)/python -m tools.processors $(CASES)

test-slurm: venv apt criu ## omview batch under a real Slurm, as an ordinary user (root makes the lab)
	@bash tools/apt.sh g++ $(SLURM)
	@$(BIN)/python -m pytest -v tests/slurm

fuzz: venv ## Random input for all that reads bytes of peers or text of users, a minute each
	@$(BIN)/python -m tools.fuzz

chaos: venv apt criu ## Real moves while engines, shims, criu, links, memory and disks fail: SEEDS=500 LABS=3
	@$(BIN)/python -m tools.chaos --runs $(or $(SEEDS),500) --labs $(or $(LABS),3)
	@$(BIN)/python -m tests.chaos.power
	@$(BIN)/python -m tests.chaos.lists

screenshots: venv apt criu ## Make screenshots/*.svg from the real app in a lab: SHOTS="node drain"
	@$(BIN)/python -m tools.screenshots screenshots $(SHOTS)

build: venv ## Build the wheel and the source archive into dist/
	@rm -rf dist
	@$(BIN)/python -m build

clean: ## Remove what the other targets made
	@rm -rf .venv dist build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis ./*.egg-info
	@find omcore omview tests tools -name __pycache__ -type d -prune -exec rm -rf {} +
