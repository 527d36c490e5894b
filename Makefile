# Entry points. What is shipped or benchmarked is built with `--release`; tests, simulations and fault runs have debug
# assertions and overflow checks.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

export CARGO_TARGET_DIR ?= $(CURDIR)/target
# Scripts written for release 0.2 look for the daemon here.
DAEMON_LINK := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/quorate/target/release/quorate

CARGO ?= cargo
# Shares compiled dependencies between clones. Its first argument is the directory below target.
CACHED := scripts/with-cache
XTASK := $(CACHED) debug $(CARGO) xtask
QUORATE := $(CARGO_TARGET_DIR)/release/quorate
# Always the same packages, so that dependencies are compiled once, and without the features that only tests need.
RELEASE_BUILD := --release --workspace --exclude quorate-features
# For long runs of the model, the simulation and the fleet, which repay an optimised build.
OPTIMISED := $(CACHED) optimised/debug env CARGO_TARGET_DIR=$(CARGO_TARGET_DIR)/optimised CARGO_PROFILE_DEV_OPT_LEVEL=1

# make demo ARGS='--nodes 5 --dir /tmp/q'
ARGS ?=
# make bench BASE=3e099dc; make bench-failover N=30 PATRONI_N=0; make faults N=50 SEED=7
BASE ?=
N ?=
PATRONI_N ?=
T ?=
SEED ?=
# make faults MINUTES=60
MINUTES ?=
# make model BOUND=medium
BOUND ?= small
# make sim SEEDS=100 FROM=1
SEEDS ?= 100
FROM ?= 1

.PHONY: help setup build demo check test test-all soak test-unit test-integration model sim fuzz lint faults sessions regress bench bench-failover bench-proxy
.PHONY: up down chaos bench-throttle bench-backup bench-large bench-geo bench-import bench-streams bench-tenants restores

help: ## this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## find or install what the demo and the tests need: PostgreSQL, a C compiler, drivers of several languages
	@scripts/setup --drivers --majors

build: ## compile the daemon
	@scripts/setup --build-only
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate
	-@[ $(QUORATE) -ef $(DAEMON_LINK) ] || { mkdir -p $(dir $(DAEMON_LINK)) && ln -sf $(abspath $(QUORATE)) $(DAEMON_LINK); }

.PHONY: packages
packages: $(if $(QUORATE_BIN),,build) ## a .deb and an .rpm in target/packages (QUORATE_BIN=FILE: of that daemon, without a build)
	@packages/build $(or $(QUORATE_BIN),$(QUORATE)) $(CARGO_TARGET_DIR)/packages

.PHONY: build-pgo
build-pgo: ## compile the daemon as `make dist` does, with link-time and profile-guided optimisation, to target/pgo/quorate
	@scripts/setup --build-only
	@packages/build-daemon

.PHONY: dist
dist: $(if $(QUORATE_BIN),,build-pgo) ## all files of a release in target/dist: tarball, packages, chart, symbols, licences, checksums (QUORATE_BIN=FILE as for packages)
	@scripts/setup --build-only --helm
	@packages/build --dist $(or $(QUORATE_BIN),$(CARGO_TARGET_DIR)/pgo/quorate) $(CARGO_TARGET_DIR)/dist

demo: $(if $(RELEASE),build) ## four nodes on this machine; Ctrl-C ends them (ARGS='--nodes 5 --dir DIR --fresh', ARGS='--regions 2'; RELEASE=1: with the release build)
ifeq ($(RELEASE)$(QUORATE_BIN),)
	@[ -x $(CARGO_TARGET_DIR)/demo/quorate ] || echo "The first build takes 7 to 12 minutes on two cores; later starts take seconds."
	@echo "Only the code that serves queries and commits is optimised. For benchmarks, use make demo RELEASE=1."
	@scripts/setup --no-python
	$(CACHED) demo $(CARGO) build --profile demo --package quorate
	@echo; exec $(CARGO_TARGET_DIR)/demo/quorate demo $(ARGS)
else
	@scripts/setup --no-python
	@echo; exec $(or $(QUORATE_BIN),$(QUORATE)) demo $(ARGS)
endif

.PHONY: screenshot
screenshot: ## the README's picture of the console, taken of a demo that has lost a node
	@scripts/setup --browser
	$(CACHED) debug $(CARGO) build --workspace --bin quorate
	$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/quorate/browser/bin/python -B integration/console/screenshot.py $(CARGO_TARGET_DIR)/debug/quorate docs/console.png

up: ## five nodes in containers; prints how to connect (ARGS=--offline: never ask a registry; ARGS='--majors 17 --extensions pgvector')
	@docker/make-image $(ARGS)
	@docker/up

down: ## remove the containers and keep their data (ARGS=-v: delete it too)
	@docker/compose --profile spare down $(ARGS)

check: ## lints and quick tests of what has changed since they last passed (BASE=commit: since that commit)
	@scripts/setup --build-only
	$(XTASK) test-changed $(if $(BASE),'$(BASE)')

test: ## the quick run, which CI makes: lints and every kind of test, at small sizes and from fixed seeds
	@scripts/setup --build-only
	$(XTASK) test

test-all: ## every kind of test and fault, from a fresh seed; keeps results that no edit has affected (AGAIN=1: none; TEST=backups: one part; QUORATE_SEED=7)
	@scripts/setup --build-only
	$(XTASK) test-all $(if $(TEST),'$(TEST)',$(if $(AGAIN),--again))

soak: ## the repetitions of those tests, which take hours (AGAIN=1 and TEST=streams as for test-all)
	@scripts/setup --build-only
	$(XTASK) soak $(if $(TEST),'$(TEST)',$(if $(AGAIN),--again))

test-unit: ## unit tests only
	@scripts/setup --build-only
	$(XTASK) test unit

test-integration: ## the quick cluster tests only (TEST=lose_node for one of them)
	@scripts/setup --build-only
	$(XTASK) test cluster $(TEST)

model: ## model checking of the decisions: every state up to a bound, then the mutants (BOUND=small, medium, large)
	$(OPTIMISED) $(CARGO) build --workspace --bin model
	@$(CARGO_TARGET_DIR)/optimised/debug/model --bound $(BOUND) $(ARGS)

sim: ## SEEDS whole clusters under faults, each from one number (SEEDS=100 FROM=1 ARGS='--jobs 2')
	@scripts/setup --build-only
	$(OPTIMISED) $(CARGO) build --workspace --bin sim
	$(CARGO_TARGET_DIR)/optimised/debug/sim --seeds $(SEEDS) --from $(FROM) $(ARGS)

.PHONY: operator
operator: ## random statements and faults on the maps of two regions (ARGS='--seeds 100000 --from 0')
	$(CACHED) debug $(CARGO) build --workspace --bin operator
	$(CARGO_TARGET_DIR)/debug/operator $(ARGS)

.PHONY: operator-clusters
operator-clusters: ## the same on two real clusters (MINUTES=10 SEED=7 ARGS=--verbose)
	@scripts/setup --no-python --majors
	$(CACHED) debug $(CARGO) build --workspace --bin operator-clusters --bin quorate
	scripts/in-cpu-group $(CARGO_TARGET_DIR)/debug/operator-clusters $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--from $(SEED)) $(ARGS)

.PHONY: endurance
endurance: build ## the same for two hours on one pair of clusters, with the release build, 20 tenants and partial faults; needs root (MINUTES=30 SEED=7)
	@scripts/setup --no-python --majors --namespaces
	$(CACHED) debug $(CARGO) build --workspace --bin operator-clusters
	QUORATE_BIN=$(QUORATE) scripts/in-cpu-group $(CARGO_TARGET_DIR)/debug/operator-clusters --endurance --steps 20 \
		--minutes $(or $(MINUTES),120) $(if $(SEED),--from $(SEED)) $(ARGS)

.PHONY: fleet
fleet: ## eight real nodes and 60 databases are upgraded, drained, lost and joined under load, with figures (N=12: fewer)
	$(OPTIMISED) QUORATE_TEST_DATABASES=$(or $(N),60) $(CARGO) xtask test-all 'cluster fleet'

.PHONY: sim-fleet
sim-fleet: ## a report: 1,000 simulated nodes, their ring and 100,000 databases (RECORD=1: to integration/benchmarks)
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin sim-fleet --bin sim-ring
	$(CARGO_TARGET_DIR)/release/sim-fleet $(if $(RECORD),--document integration/benchmarks/fleet.md) $(ARGS)
	$(CARGO_TARGET_DIR)/release/sim-ring $(if $(RECORD),--document integration/benchmarks/ring.md)

fuzz: ## what clients may send, by fuzzing, each target from a fresh seed (T=60: seconds together)
	@scripts/setup --build-only --fuzz
	@scripts/fuzz $(T)

lint: ## formatting, clippy, documentation, structure and dependencies; warnings are errors
	$(XTASK) lint

faults: ## N random faults against a real cluster, with a ledger of what clients were told (N=20 or MINUTES=60, SEED=7 ARGS=--long-records)
	@scripts/setup --no-python
	$(CACHED) debug $(CARGO) build --workspace --bins
	$(CARGO_TARGET_DIR)/debug/faults $(if $(N),--count $(N)) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED)) $(ARGS)

.PHONY: partial-faults
partial-faults: $(if $(RELEASE),build) ## a report: one of three machines half works, beside Patroni, and all are overloaded, to docs/guarantees.md (RELEASE=1; QUORATE_BIN=FILE: only shown; ARGS=--help)
	@scripts/setup --no-python --namespaces --bench
	$(CACHED) debug $(CARGO) build --workspace --bin partial-faults $(if $(RELEASE)$(QUORATE_BIN),,--bin quorate)
	$(if $(RELEASE),QUORATE_BIN=$(QUORATE)) $(CARGO_TARGET_DIR)/debug/partial-faults --logs $(CARGO_TARGET_DIR)/partial-faults \
		$(if $(QUORATE_BIN),,--document docs/guarantees.md) $(ARGS)

restores: ## failovers, switchovers and moves under load, then N restores to random seconds, compared with the ledger (MINUTES=10 N=50 SEED=1)
	@scripts/setup --no-python --backups
	QUORATE_RESTORES_MINUTES=$(or $(MINUTES),10) QUORATE_RESTORES_COUNT=$(or $(N),50) QUORATE_RESTORES_SEED=$(or $(SEED),1) \
		QUORATE_TEST_SIZE=full $(CARGO) test -p quorate-integration --test promises -- --nocapture --include-ignored backups::churn

chaos: $(if $(RELEASE),build) ## a report: N random faults against the containers of docker/, and controls (N=58 or MINUTES=30, SEED=7; RELEASE=1: the faults hit the release build; ARGS='--regions 2'; RECORD=1: to integration/benchmarks)
	@scripts/setup --build-only --containers
	$(CACHED) debug $(CARGO) build --workspace --bin chaos --bin quorate
	$(if $(RELEASE),QUORATE_BIN=$(QUORATE)) $(CARGO_TARGET_DIR)/debug/chaos $(if $(N),--count $(N)) $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED)) \
		$(if $(RECORD),--document integration/benchmarks/chaos.md --report integration/benchmarks/chaos) $(ARGS)

sessions: ## SEEDS programs of random sessions, through Quorate and on plain PostgreSQL (SEEDS=100 FROM=1 ARGS='--mode session')
	@scripts/setup --no-python
	$(CACHED) debug $(CARGO) build --workspace --bins
	$(CARGO_TARGET_DIR)/debug/sessions --seeds $(SEEDS) --from $(FROM) $(ARGS)

regress: ## PostgreSQL's own regression, isolation and pipeline suites, at a primary and through Quorate (ARGS='isolation', ARGS='regress join')
	@scripts/setup --no-python --regress
	$(CACHED) debug $(CARGO) build --workspace --bin quorate
	@scripts/regress $(ARGS)

.PHONY: suites
suites: ## the suites of Django and asyncpg, Rails' database tasks, monitors and Gitea, on plain PostgreSQL and through Quorate (ARGS='django schema')
	@scripts/setup --drivers --suites
	$(if $(QUORATE_BIN),,$(CACHED) debug $(CARGO) build --workspace --bin quorate)
	@scripts/suites $(ARGS)

# Only a whole run replaces the published tables and charts.
bench: RESULTS = $(if $(N)$(T)$(PATRONI_N)$(ARGS),$(CARGO_TARGET_DIR)/bench,integration/benchmarks)
bench: ## a report with charts: twelve kinds of work and failovers, beside Patroni with PgBouncer and HAProxy (BASE=commit: an earlier Quorate too; ARGS=--help)
	@scripts/setup --no-python --bench --proxies
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench
	$(if $(BASE),base=$$(QUORATE_PREVIOUS=$(BASE) scripts/previous-release --release);) \
	$(CARGO_TARGET_DIR)/release/bench --record $(RESULTS) $(if $(BASE),--base "$$base") $(if $(T),--seconds $(T)) \
		$(if $(N),--rounds $(N)) $(if $(PATRONI_N),--patroni-rounds $(PATRONI_N)) $(ARGS)

bench-failover: ## only the failovers of that (N=30: so many of each kind, without Patroni)
	@$(MAKE) --no-print-directory bench T=$(or $(T),0) PATRONI_N=$(or $(PATRONI_N),$(if $(N),0))

bench-proxy: ## a report: queries by Quorate, PgBouncer and HAProxy, to integration/benchmarks (T=3: seconds a run, only shown)
	@scripts/setup --no-python --proxies
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-proxy
	$(CARGO_TARGET_DIR)/release/bench-proxy $(if $(T),--seconds $(T),--document integration/benchmarks/proxy.md) $(ARGS)

bench-throttle: ## a report: quiet tenants beside a noisy one, with and without throttling, to integration/benchmarks (T=10: seconds a run, only shown)
	@scripts/setup --no-python --proxies
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-throttle --example turn_cost
	$(CARGO_TARGET_DIR)/release/examples/turn_cost
	$(CARGO_TARGET_DIR)/release/bench-throttle $(if $(T),--seconds $(T),--document integration/benchmarks/throttle.md) $(ARGS)

.PHONY: bench-disk
bench-disk: ## a report: quiet tenants beside bulk inserts on disks of 10 MB/s, to integration/benchmarks (T=20: seconds a run, only shown)
	@scripts/setup --no-python
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-throttle
	$(CARGO_TARGET_DIR)/release/bench-throttle --slow-disk 10 --clients 24 --seconds $(or $(T),60) \
		$(if $(T),,--document integration/benchmarks/disk.md)

bench-backup: ## a report: what backups cost, lose and take, beside pgBackRest, to integration/benchmarks (T=3: seconds a run, only shown)
	@scripts/setup --no-python --backups
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-backup
	$(CARGO_TARGET_DIR)/release/bench-backup $(if $(T),--seconds $(T),--document integration/benchmarks/backup.md) $(ARGS)

bench-large: ## a report: 5 GB under writes through failures, also on slow machines, beside Patroni, to integration/benchmarks (N=20: pgbench's scale, only shown)
	@scripts/setup --no-python --bench
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-large
	$(CARGO_TARGET_DIR)/release/bench-large $(if $(N),--scale $(N),--document integration/benchmarks/large.md) $(ARGS)

bench-geo: ## a report: a second region's lag, cost and switches, beside an asynchronous standby, to integration/benchmarks (T=3: seconds a run, only shown)
	@scripts/setup --no-python
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-geo
	$(CARGO_TARGET_DIR)/release/bench-geo $(if $(T),--seconds $(T),--document integration/benchmarks/geo.md) $(ARGS)

bench-import: ## a report: imports of 0.5 and 5 GB, also with a failover, beside pg_dump and pg_restore, to integration/benchmarks (N=200: megabytes, only shown)
	@scripts/setup --no-python
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-import
	$(CARGO_TARGET_DIR)/release/bench-import $(if $(N),--megabytes $(N),--document integration/benchmarks/import.md)

bench-streams: ## a report: a consumer beside plain PostgreSQL, its failovers, and a major upgrade, to integration/benchmarks
	@scripts/setup --no-python --majors
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-streams
	$(CARGO_TARGET_DIR)/release/bench-streams --document integration/benchmarks/streams.md

.PHONY: bench-history
bench-history: ## a report: what sampling sessions costs, and how long pages take with a week of 100 databases (N=10: rounds)
	@scripts/setup
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --example week
	$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/quorate/venv/bin/python -B integration/console/history_bench.py \
		$(QUORATE) $(CARGO_TARGET_DIR)/release/examples/week $(or $(N),10)

AWAKE_COUNTS := 3,30,100
bench-tenants: ## a report: 3, 30 and 100 awake databases, then 1,000 tenants that sleep, to integration/benchmarks (AWAKE=30 or N=50: one part, only shown; PREVIOUS=1: the previous release too)
	@scripts/setup --no-python
	$(CACHED) release $(CARGO) build $(RELEASE_BUILD) --bin quorate --bin bench-tenants
ifndef N
	$(if $(PREVIOUS),base=$$(scripts/previous-release --release);) \
	$(CARGO_TARGET_DIR)/release/bench-tenants $(if $(PREVIOUS),--base "$$base") \
		--awake $(if $(AWAKE),$(AWAKE),$(AWAKE_COUNTS) --document integration/benchmarks/density.md)
endif
ifndef AWAKE
	$(CARGO_TARGET_DIR)/release/bench-tenants $(if $(N),--tenants $(N),--document integration/benchmarks/tenants.md) $(ARGS)
endif
