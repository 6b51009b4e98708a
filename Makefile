# The only door: every task of this project by name. Needs make, root and Python 3.9 or newer; `make setup`
# installs the rest (see scripts/set_up.sh). CI calls the same targets.

VENV := .venv
PYTHON := $(VENV)/bin/python
# hostd with the libraries of a host, which is all that the demo runs.
HOST_READY := $(VENV)/.ready-for-demo
# pytest, the linters and the type checker.
READY := $(VENV)/.ready
# Browsers, registries and other people's tools: for the tests alone.
TEST_READY := $(VENV)/.ready-for-tests
SLOW_READY := $(VENV)/.ready-for-slow-tests
ACTIONLINT := $(VENV)/tools/actionlint/bin/actionlint
PYTEST := $(PYTHON) -m pytest -q --durations=25 --no-fold-skipped
# The long suites leave out what has passed on this content. docs/internals/long-tests.md explains the options in ARGS.
RESUMABLE = $(PYTEST) --resume $(ARGS)
# Each module whole in one worker, the longest first by tests/durations.json. More workers than cores, since tests wait much.
WORKERS ?= 4
SIDE_BY_SIDE := -n $(WORKERS) --dist loadfile --no-loadscope-reorder
RESUMABLE_SIDE_BY_SIDE = $(PYTEST) --resume $(SIDE_BY_SIDE)
# A test that should run here and was skipped is a failure (tests/conftest.py).
STRICT := HOSTD_TEST_STRICT=1
# Tests start hundreds of daemons and clients; without bytecode each would compile all of hostd.
unexport PYTHONDONTWRITEBYTECODE
SHELL_FILES := install.sh .ci/run $(shell find hostd scripts tests benchmarks examples -name '*.sh')
FORMATTED := hostd tests benchmarks scripts examples
# The two excluded modules do their work in containers.
MYPY_CLIENT := $(VENV)/bin/mypy hostd/cli hostd/sdk --follow-imports silent --exclude 'sdk/(job|copy_tree)\.py|cli/workspaces/borrowing/'
# What CI leaves to `make test-slow` and `make test-vm`.
QUICK := not long and not vm

.PHONY: help setup demo demo-cloud bundle lock client-types reference lint-ui test test-extended test-slice test-ci test-all coverage durations test-fast fuzz test-root test-cluster test-slow test-vm test-release soak soak-files soak-slow sim sim-storage sim-cloud mutants bench chart screenshots fmt lint type type-clients house check clean

help: ## This list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/\1\t\2/p' Makefile | expand -t 16

setup: $(TEST_READY) ## The environment .venv, with the linters and the tests' tools

$(HOST_READY): pyproject.toml install.sh scripts/set_up.sh $(wildcard hostd/installation/*.lock)
	sh scripts/set_up.sh demo $(VENV) --yes
	@touch $@

$(READY): $(HOST_READY)
	sh scripts/set_up.sh develop $(VENV) --yes
	@touch $@

$(TEST_READY): $(READY)
	sh scripts/set_up.sh test-packages --yes
	@touch $@

$(SLOW_READY): $(TEST_READY)
	sh scripts/set_up.sh slow-test-packages --yes
	@touch $@

demo: $(HOST_READY) ## The main job on this machine: functions and a sweep of jobs. KEEP=1 keeps the host up, with its web UI
	sh scripts/demo.sh $(if $(filter-out 0 no,$(KEEP)),--keep)

demo-cloud: $(READY) ## A full lab launches an instance of a fake cloud on this machine, and ends it
	sh scripts/set_up.sh demo-cloud-packages --yes
	$(PYTHON) -m scripts.demo_cloud

bundle: $(HOST_READY) ## The files of a release in dist/, with an archive that runs on any host: URL=where they will be served
	$(PYTHON) -m scripts.bundle $(if $(URL),--url '$(URL)')

lock: $(READY) ## Pin the newest libraries for the bundle, with their hashes
	$(PYTHON) -m scripts.bundle.lock

test: $(TEST_READY) ## The quick unit tests, and the main paths with real containers, a browser and a cluster: WORKERS=4
	$(STRICT) $(PYTEST) $(SIDE_BY_SIDE) -m "not extended and $(QUICK)" $(ARGS)

test-extended: $(TEST_READY) ## The other tests of CI: faults, lost hosts, earlier releases, NFS, other Pythons
	$(STRICT) $(PYTEST) $(SIDE_BY_SIDE) -m "extended and $(QUICK)" $(ARGS)

test-slice: $(SLOW_READY) ## The long tests, and those that take turns, whose turn it is on this code
	$(STRICT) $(PYTEST) $(SIDE_BY_SIDE) -m "(long or takes_turns) and not resting" $(ARGS)

test-ci: $(SLOW_READY) ## What CI runs after make test: the extended tests and that slice, in one run
	$(STRICT) $(PYTEST) $(SIDE_BY_SIDE) -m "(extended or long) and not resting" $(ARGS)

test-all: $(SLOW_READY) ## All tests but VMs and soaks, in one run that goes on where it stopped
	$(STRICT) $(RESUMABLE_SIDE_BY_SIDE) -m "not vm" $(ARGS)

coverage: $(TEST_READY) ## The lines that no test of every CI run reaches, in daemons and pools too. Ctrl-C still gives the report
	-$(PYTHON) -m tests.support.measuring -q --tb=line $(SIDE_BY_SIDE) -m "not takes_turns and $(QUICK)" $(ARGS)

durations: $(READY) ## Write tests/durations.json from the results of make test-all
	$(PYTHON) -m tests.support.suites

test-fast: $(TEST_READY) ## Tests that need neither root nor network
	$(STRICT) $(PYTEST) $(SIDE_BY_SIDE) -m "not root and not cluster and $(QUICK)"

fuzz: $(READY) ## Property tests, parsers and every route of the API, with new random examples: EXAMPLES=50 for each route
	HOSTD_TEST_FUZZ=1 HOSTD_TEST_EXAMPLES=$(or $(EXAMPLES),50) $(RESUMABLE_SIDE_BY_SIDE) $(ARGS) \
	tests/property tests/integration/e2e/test_every_route_end_to_end.py

test-root: $(TEST_READY) ## Tests with real runc, mounts and FUSE
	$(STRICT) $(PYTEST) $(SIDE_BY_SIDE) -m "root and not cluster and $(QUICK)"

test-cluster: $(TEST_READY) ## Tests with daemons in network namespaces
	$(STRICT) $(PYTEST) -m "cluster and $(QUICK)"

test-slow: $(SLOW_READY) ## Long tests: the nemesis, repeated passes of the UI, comparisons with other tools
	$(STRICT) $(RESUMABLE_SIDE_BY_SIDE) -m "long and not vm" $(ARGS)

test-vm: $(SLOW_READY) ## The piped install.sh, an upgrade, the tutorial, an Arm host, and live volumes between two hosts, in virtual machines
	$(STRICT) $(RESUMABLE) -m vm --timeout=0 -s

test-release: ## Every suite of a release. It goes on where it stopped; ARGS=--pending lists what is left
	@status=0; for suite in test-all test-vm "sim SEEDS=500" "sim-cloud SEEDS=500" "sim-storage SEEDS=2000" "fuzz EXAMPLES=4" \
		soak-files soak-slow "soak -o soak-files" "soak -o soak-files ENGINE=etcd"; do \
		$(MAKE) $$suite || status=1; \
	done; exit $$status

soak-files: $(TEST_READY) ## Random stories of writers that share a volume: SEEDS=20 new ones, or from seed FIRST
	HOSTD_STORY_SEEDS=$(or $(SEEDS),20) HOSTD_STORY_FIRST=$(FIRST) $(STRICT) $(RESUMABLE) tests/cluster/test_file_story.py tests/cluster/test_impatient_story.py

soak: soak-files ## Those stories, then real clusters under load and faults: MINUTES=10, HOSTS=3 or 5, SEED=1, ENGINE=embedded or etcd
	HOSTD_SOAK_MINUTES=$(or $(MINUTES),10) HOSTD_SOAK_HOSTS=$(or $(HOSTS),3) HOSTD_SOAK_SEED=$(or $(SEED),1) \
	HOSTD_SOAK_ENGINE=$(or $(ENGINE),embedded) $(STRICT) $(RESUMABLE) --timeout=0 -s tests/cluster/test_nemesis.py -k nothing_acknowledged

soak-slow: $(TEST_READY) ## Stalled disks, hung mounts and a rude bucket, on both engines at once: MINUTES=30, SEED=1
	HOSTD_SOAK_MINUTES=$(or $(MINUTES),30) HOSTD_SOAK_SEED=$(or $(SEED),1) \
	$(STRICT) $(RESUMABLE) --timeout=0 -n 2 -rP -m cluster tests/cluster/test_slow_nemesis.py

sim: $(READY) ## Clusters under virtual time: SEEDS=5000 new stories, or from seed FIRST
	HOSTD_SIM_SEEDS=$(or $(SEEDS),5000) HOSTD_SIM_FIRST=$(FIRST) $(RESUMABLE) --timeout=0 tests/sim/test_clusters.py -k story

sim-storage: $(READY) ## The laws of copies, caches and garbage on 50 hosts: SEEDS=10000 new stories, or from seed FIRST
	HOSTD_SIM_SEEDS=$(or $(SEEDS),10000) HOSTD_SIM_FIRST=$(FIRST) $(RESUMABLE) --timeout=0 tests/sim/test_storage_laws.py

sim-cloud: $(READY) ## The laws of cloud pools under virtual time: SEEDS=10000 new stories, or from seed FIRST
	HOSTD_SIM_SEEDS=$(or $(SEEDS),10000) HOSTD_SIM_FIRST=$(FIRST) HOSTD_SIM_KILLED=5 $(RESUMABLE) --timeout=0 tests/sim/test_cloud_laws.py

mutants: $(READY) ## Deliberate bugs in the core of the store, each of which the tests must catch
	$(RESUMABLE) tests/sim/test_mutants.py

bench: $(TEST_READY) ## Benchmarks, as JSON. It goes on where it stopped; docs/internals/measurements.md names the peers to install
	$(PYTHON) -m pip install -q numpy uvicorn jsonschema pyroute2 wsproto
	$(PYTHON) -m benchmarks $(ARGS)

chart: $(TEST_READY) ## Draw the chart of docs/benchmarks.md from that page's table
	$(PYTHON) -m scripts.benchmark_chart

screenshots: $(READY) ## Pictures of the web UI in docs/ui, from a real host
	$(PYTHON) -m scripts.screenshots

client-types: $(READY) ## Generate the client's types in hostd/sdk/api from the routes
	$(PYTHON) -m scripts.client_types

reference: $(READY) ## Generate the lists of commands, routes, settings, errors, limits and signatures in docs/reference
	$(PYTHON) -m scripts.reference

fmt: $(READY) ## Format the code
	$(VENV)/bin/ruff check --fix $(FORMATTED)
	$(VENV)/bin/ruff format $(FORMATTED)

$(ACTIONLINT): | $(HOST_READY)
	$(PYTHON) -m hostd.installation conda $(abspath $(VENV))/tools/actionlint actionlint

lint: $(READY) $(ACTIONLINT) ## Style, import ladder, shell scripts, the workflow for GitHub
	$(VENV)/bin/ruff check $(FORMATTED)
	$(VENV)/bin/ruff format --check $(FORMATTED)
	$(VENV)/bin/lint-imports
	$(VENV)/bin/shellcheck $(SHELL_FILES)
	$(ACTIONLINT) -shellcheck $(VENV)/bin/shellcheck .github/workflows/*.yml

lint-ui: $(TEST_READY) ## Prettier, ESLint and the TypeScript compiler on the web UI
	$(PYTHON) -m scripts.ui_types
	sh scripts/ui_checks/run.sh

type: type-clients ## mypy --strict, and on the client also as Windows and macOS see it
	$(VENV)/bin/mypy

type-clients: $(READY) ## Only the client, for Windows and macOS
	$(MYPY_CLIENT) --platform win32 --cache-dir .mypy_cache/win32
	$(MYPY_CLIENT) --platform darwin --cache-dir .mypy_cache/darwin

house: $(READY) ## Print the sizes of functions and modules
	$(PYTHON) scripts/house.py

check: fmt lint lint-ui type test-fast ## What a commit must pass

clean: ## Remove what setup, demo and tests made here
	-sh scripts/demo.sh --sweep
	rm -rf $(VENV) $(VENV)-runtime dist .demo .mypy_cache .ruff_cache .pytest_cache .import_linter_cache .hypothesis .coverage-results
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
