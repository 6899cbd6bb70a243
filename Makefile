# `make help` lists the everyday targets, and docs/design/testing.md the others.
SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory
# The account for generated tests. Make's own default is the assembler.
AS :=
BIN := .venv/bin
STAMP := .venv/.installed
# Three at a time, also on two cores: many tests wait. In a random order: SHUFFLE=7
PYTEST := $(BIN)/python -m pytest -n 3 --dist loadgroup --durations=8 $(if $(SHUFFLE),--shuffle $(SHUFFLE))
# Tests are chosen by their markers, which pyproject.toml explains.
FAST := not (long or slow or criu or lab or io)
SLURM := slurmctld slurmd sbatch=slurm-client munged=munge
MPI := mpirun.openmpi=openmpi-bin /usr/include/$$(uname -m)-linux-gnu/openmpi/mpi.h=libopenmpi-dev mpiexec.mpich=mpich /usr/include/$$(uname -m)-linux-gnu/mpich/mpi.h=libmpich-dev
# The compilers and C headers for both processors, with which a test rebuilds the committed binaries.
CROSS_x86_64 := aarch64-linux-gnu-gcc=gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/include/stdio.h=libc6-dev-arm64-cross
CROSS_aarch64 := x86_64-linux-gnu-gcc=gcc-x86-64-linux-gnu /usr/x86_64-linux-gnu/include/stdio.h=libc6-dev-amd64-cross
COMPILERS := gcc /usr/include/stdio.h=libc6-dev $(CROSS_$(shell uname -m))
EMULATOR := cpio depmod=kmod qemu-system-x86_64=qemu-system-x86 mke2fs=e2fsprogs
# Snakemake, Toil, Parsl and other workflow tools, in an environment of their own.  It has Python 3.14, since Parsl's dill fails on 3.15.
CLIENTS := build/clients/.installed

.PHONY: help venv apt criu ci-setup demo test-fast test test-main test-changed test-rest test-all compile-tests check docs test-install test-newest format bench bench-migrate bench-balance bench-spread bench-checkpoint bench-queue bench-shares bench-caches bench-files bench-gossip bench-net bench-net-home test-net-home bench-loss bench-keys fuzz monkey test-guards test-suites test-files test-generated test-kinds test-workloads test-arm test-kernels test-machines test-processors test-slurm chaos deputy screenshots build clean

help: ## List the everyday targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@echo "The longer suites and the other benchmarks are in docs/design/testing.md."

venv: $(STAMP) ## Build the virtual environment .venv; PYTHON=/path/to/python chooses its Python

$(STAMP): pyproject.toml tools/setup/venv.sh
	@PYTHON="$(PYTHON)" bash tools/setup/venv.sh
	@touch $@

# Install the Debian packages that the demo and the tests use (root; others are told which)
apt:
	@bash tools/setup/apt.sh

criu: venv ## Get CRIU 4.2 or newer for this user, beside the system's packages
	@$(BIN)/python -P -m omcore.setup.local.criu.fetch

# All that .ci/run needs, so that apt runs neither twice at once nor beside a test
ci-setup: venv apt criu
	@bash tools/setup/apt.sh $(COMPILERS) $(EMULATOR)

demo: venv apt criu ## A cluster of three hosts on this machine, some jobs, and the app on the first
	@bash tools/demo/run.sh

test-fast: venv ## The tests that need neither CRIU nor root: three minutes at most
	@$(PYTEST) -m "$(FAST)"

test: venv apt criu ## Before a commit: make check, the fast tests, and a real move of each kind; five minutes on two cores
	@$(MAKE) -j2 check compile-tests
	@$(PYTEST) -rfEs -m "smoke or $(FAST)"

test-main: venv apt criu ## What CI runs after make test: the main path of each feature
	@bash tools/setup/apt.sh $(COMPILERS)
	@grep '^tests/' tests/main_paths.txt | xargs -d '\n' $(PYTEST) -rfEs -m "not long"

test-changed: venv apt criu ## The tests of the folders that differ from the branch main, or from BASE=COMMIT
	@$(BIN)/python -m tools.checks.changed $(or $(BASE),main) | xargs -r -d '\n' $(PYTEST) -rfEs -m "not long"

test-rest: venv apt criu ## All tests that make test leaves out and that are not marked `long`; the newest Python; Linux 6.1
	@bash tools/setup/apt.sh $(COMPILERS) g++ parallel zsh tcsh fish mosh
	@$(PYTEST) -rfEs -m "not (long or smoke or $(FAST))"
	@$(MAKE) test-newest
	@$(MAKE) test-kernels KERNELS=6.1 QUICK=1

test-all: venv apt criu ## Every test, also those marked `long`
	@$(MAKE) -j2 check compile-tests
	@bash tools/setup/apt.sh $(COMPILERS) g++ parallel zsh tcsh fish mosh dbus-daemon screen bzip2 /usr/bin/time=time $(SLURM) chromium mkfs.btrfs=btrfs-progs slapd nscd nslcd=libnss-ldapd Rscript=r-base-core node=nodejs python3-sklearn python3-tqdm python3-torch python3-mpi4py
	@[ -d build/apptainer ] || ! command -v micromamba >/dev/null || micromamba create -qy -p $(CURDIR)/build/apptainer -c conda-forge apptainer
	@$(PYTEST) -m "not online"
	@$(BIN)/python -m pytest --online -m online

# Once and beside the checks; otherwise each worker would compile all tests. The run itself reports errors.
compile-tests: venv
	@$(BIN)/python -m pytest --collect-only >/dev/null || true

check: venv ## Format, lint, types, import contracts, generated pages
	@$(BIN)/ruff format --check .
	@$(BIN)/ruff check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports
	@$(BIN)/python -m tools.docs.generate --check

docs: venv ## Write the reference pages and the man pages from the code
	@$(BIN)/python -m tools.docs.generate

# Install the last commit by pipx, uv, a wheel and on conda's Python, and move jobs: INSTALL_PYTHON=/path/to/python INSTALL_CONDA="3.15 newest"
test-install: venv apt criu
	@INSTALL_WAYS="pipx uv wheel conda" $(BIN)/python -m pytest --online -rsP tests/e2e/test_install.py
	@OMVIEW_TEST_WITHOUT_APT=1 $(BIN)/python -m pytest --online -rs tests/e2e/test_without_apt.py

# Install the last commit on conda-forge's newest Python, open the app there, and move jobs
test-newest: venv apt criu
	@INSTALL_WAYS=conda INSTALL_CONDA=newest $(BIN)/python -m pytest --online -rs tests/e2e/test_install.py

format: venv ## Rewrite the code in the house format
	@$(BIN)/ruff format .
	@$(BIN)/ruff check --fix .

bench: venv criu ## Measure the numbers the project promises, beside the last release
	@bash tools/setup/apt.sh htop
	@$(BIN)/python -m tools.bench promises

# What moves cost, beside the same moves with bare CRIU: freeze, ten at once, a shim
bench-migrate: venv apt criu
	@bash tools/setup/apt.sh g++ python3-numpy libopenblas0-pthread
	@$(BIN)/python -m tools.bench migrate

# Simulate the balancer at full size, beside reference figures
bench-balance: venv
	@$(BIN)/python -m tools.bench balance

# The balancer and a drain with real jobs and moves in a lab of four hosts, beside the ideal: PARTS="pool task"
bench-spread: venv apt criu
	@bash tools/setup/apt.sh parallel python3-distributed python3-numpy
	@$(BIN)/python -m tools.bench spread $(PARTS)

# What checkpoints cost: freeze, CPU, and the time to resume after a reboot: PARTS="freeze cost saved reboot"
bench-checkpoint: venv apt criu
	@$(BIN)/python -m tools.bench checkpoint $(PARTS)

# What the queue costs, beside GNU parallel, HyperQueue and Slurm: PARTS="single waiting mixed owner trivial long wide"
bench-queue: venv apt criu
	@bash tools/setup/apt.sh parallel $(SLURM)
	@[ -d build/hyperqueue ] || $(BIN)/uv pip install -q --python $(BIN)/python --target build/hyperqueue hyperqueue
	@$(BIN)/python -m tools.bench queue $(PARTS)

# What one user can do to another, and what jobs leave in an engine (root): PARTS="abuse short sleeping"
bench-shares: venv apt criu
	@$(BIN)/python -m tools.bench shares $(PARTS)

# What the caches of a network file system add to the end of a part
bench-caches: venv apt criu
	@$(BIN)/python -m tools.bench caches

# What work on home's files costs over a slow link: PARTS="import compile create read write" DELAYS="0.3 20" OPTIONS=--alone
bench-files: venv apt criu
	@bash tools/setup/apt.sh gcc $(addprefix python3-,numpy scipy pandas)
	@$(BIN)/python -m tools.bench files $(PARTS) $(if $(DELAYS),--delays $(DELAYS)) $(OPTIONS)

# Simulate the gossip at full size, beside published figures; serf where it is installed
bench-gossip: venv
	@$(BIN)/python -m tools.bench gossip

# 64 real engines on this machine: sockets, memory, CPU of each, and how soon a dead one is known
bench-net: venv
	@$(BIN)/python -m tools.bench net

# What run --net home costs, beside pasta and the plain network: PARTS="idle cost stalls callers"
bench-net-home: venv apt criu
	@bash tools/setup/apt.sh iperf3
	@$(BIN)/python -m tools.bench net-home $(PARTS)

# Move PostgreSQL, Redis, ssh, rsync and more with their connections; break a link for a minute
test-net-home: venv apt criu
	@bash tools/setup/apt.sh curl rsync redis-server go=golang-go pg_ctlcluster=postgresql
	@OMVIEW_TEST_NET_HOME=1 $(BIN)/python -m pytest tests/e2e/test_net_home_programs.py

# A lab that loses every twentieth packet, for ten minutes: is anybody given up?
bench-loss: venv apt
	@$(BIN)/python -m tools.bench loss

# 5,000 random keys, clicks and sizes, a seed after the other: SEEDS=1-4
monkey: venv
	@$(BIN)/python -m tests.omview.app.monkey --seeds $(or $(SEEDS),1)

# Move programs that people run, as root and as a user; writes docs/reference/what-moves.md: KINDS="redis java"
test-kinds: venv apt criu
	@$(BIN)/python -m tools.checks.kinds $(KINDS)
	@[ -n "$(KINDS)" ] || $(MAKE) test-suites
	@[ -n "$(KINDS)" ] || { bash tools/setup/apt.sh parallel snakemake g++ ninja=ninja-build; $(BIN)/python -m pytest tests/e2e/test_spread.py tests/e2e/test_cached.py; }

# 23 ordinary parallel programs under automatic balancing, one at a time
test-workloads: venv apt criu
	@bash tools/setup/apt.sh g++ parallel ffmpeg snakemake googletest libparallel-forkmanager-perl r-cran-future.apply $(addprefix python3-,distributed h5py optuna pandas pytest-xdist sklearn torch tqdm)
	@OMVIEW_TEST_WORKLOADS=1 $(BIN)/python -m pytest tests/e2e/test_balanced.py -k ordinary

# Random programs, plainly and moved, must do the same: MINUTES=60 AS=games SEEDS=1-20 EVENTS=resumes
test-generated: venv apt criu
	@$(BIN)/python -m tests.generated $(if $(EVENTS),--events $(EVENTS)) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(AS),--user $(AS)) $(if $(SEEDS),--seeds $(SEEDS))

# CPython's tests and stress-ng, plainly and always moving: SUITES="test_os mmap" AS=games
test-suites: venv apt criu
	@$(BIN)/python -m tests.generated.suites $(SUITES) $(if $(AS),--user $(AS))

# Other people's programs on files that only home has, plainly and always moving: CASES="git sqlite test_os hdd" AS=games
test-files: venv apt criu
	@$(BIN)/python -m tests.generated.home_files $(CASES) $(if $(AS),--user $(AS))

# Take each security guard out in turn; its tests must fail (root): GUARDS="hidepid roles"
test-guards: venv criu
	@$(BIN)/python -m tools.checks.guards $(GUARDS)

# Rebuild the binaries of omcore/host/injected after a change of their C, with the compilers of Debian 12
deputy:
	@bash tools/setup/apt.sh $(COMPILERS)
	@bash tools/setup/deputy.sh

# From a key to the screen, with 2,000 processes and with 100,000
bench-keys: venv
	@$(BIN)/python -m tools.bench keys

# Move and adopt on aarch64, which QEMU plays (an hour): ARM="tests/adoption/test_adopt.py -k tree"
test-arm: venv
	@bash tools/setup/apt.sh cpio qemu-system-aarch64=qemu-system-arm
	@bash tools/arm/run.sh $(or $(ARM),tests/pods/test_pod_moves.py tests/pods/test_pod_rootless.py tests/adoption/test_adopt.py)

# Boot Debian's kernels under QEMU, and move jobs there as an ordinary user: KERNELS="5.10 6.1 6.12" QUICK=1 TESTS=tests/kernels
test-kernels: venv criu
	@bash tools/setup/apt.sh $(EMULATOR)
	@$(BIN)/python -m tools.kernels $(KERNELS) $(if $(QUICK),--quick) $(if $(TESTS),--tests $(TESTS))

# Two whole machines under QEMU: clocks, firewall, power cut, reboot, an hour of moves: MINUTES=5
test-machines: venv criu
	@bash tools/setup/apt.sh mmdebstrap faketime qemu-system-x86_64=qemu-system-x86 debugfs=e2fsprogs
	@$(BIN)/python -m tools.machines $(SCENES)

# Move jobs between this processor and four that QEMU plays (root): CASES="frame program:lua"
test-processors: venv criu
	@bash tools/setup/apt.sh mmdebstrap qemu-system-x86_64=qemu-system-x86 mke2fs=e2fsprogs
	@$(BIN)/python -m tools.processors $(CASES)

# omview batch under a real Slurm (root makes the lab), scripts under both Slurms, and real workflow tools on our own sbatch; as an ordinary user
test-slurm: venv apt criu $(CLIENTS)
	@bash tools/setup/apt.sh g++ $(SLURM) $(MPI) /usr/lib/R/site-library/batchtools/bin/linux-helper=r-cran-batchtools
	@$(BIN)/python -m pytest -v tests/slurm --ignore tests/slurm/test_clients.py
	@$(BIN)/python -m tests.slurm.unprivileged -v tests/slurm/test_clients.py

$(CLIENTS): tests/slurm/clients.txt | venv
	@$(BIN)/uv venv -q --clear --no-project --python "$$(realpath "$$($(BIN)/uv python find --no-project 3.14)")" $(@D)
	@$(BIN)/uv pip install -q --compile-bytecode --link-mode copy --python $(@D) -r $<
	@touch $@

# Random input for all that reads bytes of peers or text of users, a minute each
fuzz: venv
	@$(BIN)/python -m tools.checks.fuzz

# Real moves while engines, shims, criu, links, memory and disks fail: SEEDS=500 NIGHTS=30 LABS=3
chaos: venv apt criu
	@$(BIN)/python -m tools.checks.chaos --runs $(or $(SEEDS),500) --labs $(or $(LABS),3)
	@$(BIN)/python -m tests.chaos.power
	@$(BIN)/python -m tests.chaos.lists
	@$(BIN)/python -m tests.chaos.silence
	@$(BIN)/python -m tests.chaos.night --labs $(or $(LABS),3) $$(seq 0 $$(($(or $(NIGHTS),30) - 1)))

# Make screenshots/*.svg from the real app in a lab: SHOTS="node drain"
screenshots: venv apt criu
	@$(BIN)/python -m tools.demo.screenshots screenshots $(SHOTS)

build: venv ## Build the source archive, the wheel, and an offline wheel with CRIU and all libraries, into dist/
	@rm -rf dist
	@$(BIN)/python -m build
	@$(BIN)/python -m tools.setup.offline_wheel dist/*-any.whl

clean: ## Remove what the other targets made
	@rm -rf .venv dist build .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis ./*.egg-info
	@find omcore omview tests tools -name __pycache__ -type d -prune -exec rm -rf {} +
