# `make help` lists the targets. All of them can be repeated; existing results are reused.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help build deb test-deb test test-vm test-arm week demo book picture recording bench sim soak fuzz fresh long fmt lint

TRIPLE     := $(shell uname -m)-unknown-linux-gnu
TARGET_DIR := $(abspath $(or $(CARGO_TARGET_DIR),target))
# The quick build of the demo and the tests, and the optimised build of `make build`.
QUICK      := $(TARGET_DIR)/$(TRIPLE)/debug
BUILT      := $(TARGET_DIR)/$(TRIPLE)/release
COVEY      := $(CURDIR)/target/release/covey
PROGRAMS   := covey covey-lab
# Tools that test-vms/scripts/needs has installed.
CACHE      := $(or $(COVEY_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/covey)
export COVEY_CACHE := $(CACHE)
export PATH := $(PATH):$(CACHE)/tools/bin
needs      := @test-vms/scripts/needs

# Tests create containers and virtual machines, which needs root. For other users sudo runs the built tests, but not the compiler.
ifneq ($(shell id -u),0)
AS_ROOT := sudo --preserve-env
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER := $(AS_ROOT)
export COVEY_TESTS_RUN_AS_ROOT := 1
endif

# All targets select the whole workspace. With fewer packages cargo would choose other features, and compile dependencies again.
NEXTEST := cargo nextest run --locked --workspace
SKIPPED := cargo nextest list --locked --workspace --tests --cargo-quiet --message-format json | test-vms/scripts/skipped

help:
	@printf '%s\n' \
	  'make build                      build target/release/covey (agent and command line in one static binary) and covey-lab' \
	  'make deb [ARCH=amd64|arm64]     build a small and reproducible binary, and a package of it in target/debian' \
	  'make test-deb [AGAIN=1]         install, upgrade and remove the package in virtual machines; AGAIN: compare it with a second build' \
	  'make test                       install missing packages and run all tests' \
	  'make test-vm [SCENARIO=NAME]    run end-to-end tests of a cell on virtual machines with a stock kernel' \
	  'make test-arm                   build the package for arm64, and run containers with its binary on an emulated machine' \
	  'make week [HOSTS=namespaces]    live through the week of a team on five virtual machines with the package, and time each command' \
	  'make demo                       run a cell of three hosts on this machine through failures and overcommit (about 1 minute)' \
	  'make book                       build the documentation with mdBook into target/book/docs' \
	  'make picture                    take the picture of the page for the README, in the cell of the demo (11 minutes)' \
	  'make recording                  record the first minute for the README, on three new hosts' \
	  'make bench [NAME=] [COUNT=]     run benchmarks, beside Docker, Swarm, crun and restic (25 minutes); NAME selects among:' \
	  '                                $(BENCHES)' \
	  'make fuzz [SECONDS=60]          run each fuzz target for that long' \
	  'make fmt, make lint             format the code; check format and lints' \
	  'make sim [SEEDS=2000]           run the seeded simulations of make test with that many seeds' \
	  'make soak [MINUTES=120]         run updates, drains and batch jobs on five hosts, with a random fault each minute' \
	  'make fresh [RUN=COMMAND]        run make build, test and demo (or COMMAND) in a minimal Debian with only the Rust toolchain;' \
	  '                                KEEP=1 keeps the build results for the next run' \
	  'make long                       run the tests that are too slow for make test: sim, test-vm, test-deb, week, fresh (hours)'

BENCHES := submit idle many logs history render cell-submit cell-crash cell-placer compose names pull backup beside hog reclaimed placement packing submissions agents

build:
	$(needs) build
	cargo build --release --locked --package covey --package test-vms $(PROGRAMS:%=--bin %)
	@mkdir -p $(dir $(COVEY))
# Copies instead of links, because installed programs are copies too: the page cache holds a copied file in larger folios than
# a linker's output, and the kernel maps those faster. This makes the start of a container 10 % cheaper.
	@for program in $(PROGRAMS); do \
	  rm -f $(dir $(COVEY))$$program; \
	  cp $(BUILT)/$$program $(dir $(COVEY)); \
	done

# For another architecture, the native binary writes the man pages and completions.
NATIVE := $(shell dpkg --print-architecture 2>/dev/null)
ARCH  ?= $(NATIVE)
deb:
	$(needs) build
	$(needs) deb
ifeq ($(ARCH),$(NATIVE))
	packaging/build $(ARCH)
	packaging/pack $(ARCH) target/dist/covey-$(ARCH)
else
	$(MAKE) build
	test-vms/scripts/cross packaging/build $(ARCH)
	packaging/pack $(ARCH) target/dist/covey-$(ARCH) $(COVEY)
endif

test-deb: deb
	$(needs) test
	$(needs) fresh
	$(NEXTEST) --test it --profile long --run-ignored only -E 'package(test-vms) & test(/^package::/)'
	$(if $(AGAIN),packaging/reproduce $(ARCH))

# The programs that tests run, and the tests themselves.
test-programs:
	$(needs) test
	$(needs) build
	cargo build --locked --workspace --tests --example shim --example responder

# Nothing follows the test runner's summary, which scripts read.
test: test-programs
	@$(SKIPPED)
	@$(NEXTEST) --tests

# The tests that are marked as slow, with the optimised binary. NAME selects some of them.
test-slow: build test-programs
	@filter=$$($(SKIPPED) --slow); \
	  COVEY=$(COVEY) $(NEXTEST) --tests --profile long --run-ignored only -E "$$filter" $(NAME)

# The container tests, in a virtual machine that has only cgroup v2.
test-cgroup-v2: build test-programs
	@COVEY=$(COVEY) test-vms/scripts/on-cgroup-v2 $(NAME)

# The end-to-end tests of `make test`, with emulated virtual machines instead of namespaces as hosts. Each takes minutes.
SCENARIO ?= agent_killed all_off_and_on linearizable node_crashed placer_crashed split
test-vm: build test-programs
	@COVEY=$(COVEY) COVEY_LAB_VM=1 $(NEXTEST) --test it --profile long \
	  --run-ignored all -E 'package(test-vms)' $(SCENARIO:%=scenarios::%::)

# See docs/testing.md. PART=readme or PART=week runs one of its parts.
HOSTS ?= vms
week: build $(if $(filter vms,$(HOSTS)),deb)
	$(if $(filter vms namespaces,$(HOSTS)),,$(error HOSTS is vms or namespaces))
	$(needs) test
	$(if $(filter vms,$(HOSTS)),$(needs) fresh)
	@COVEY=$(COVEY) \
	  COVEY_PACKAGE=$(if $(filter vms,$(HOSTS)),$(CURDIR)/target/debian/covey_amd64.deb) \
	  cargo test --release --locked --workspace --test week -- $(PART)

# See docs/architectures.md.
test-arm:
	$(MAKE) deb ARCH=arm64
	test-vms/scripts/cross test-vms/arm/boot target/dist/covey-arm64

# The checks come first, so that nobody waits for a build that they cannot run.
demo:
	$(needs) demo
	$(needs) build
	cargo build --locked --workspace $(PROGRAMS:%=--bin %)
	@$(AS_ROOT) env COVEY=$(QUICK)/covey test-vms/demo/three-nodes

book:
	@command -v mdbook >/dev/null || (cd / && cargo install mdbook --locked --root $(CACHE)/tools)
	mdbook build
	cp -R examples target/book

picture: build
	$(needs) demo
	$(needs) picture
	@$(AS_ROOT) env COVEY=$(COVEY) test-vms/demo/three-nodes $(CACHE)/tools/python/bin/python -B test-vms/page/picture.py docs/page.png

recording: build
	$(needs) demo
	$(needs) picture
	@$(AS_ROOT) env COVEY=$(COVEY) python3 -B test-vms/demo/record.py docs/first-minute.svg

# BINARY=target/dist/covey-amd64 measures the binary of the package. The table of docs/performance.md is saved in target/bench.md.
bench: build
	$(needs) bench
	@cargo build --release --locked --workspace --bin covey-bench --example planner --example many_agents --example history_week
	@$(AS_ROOT) env COVEY=$(or $(abspath $(BINARY)),$(COVEY)) $(BUILT)/covey-bench --output target/bench.md $(NAME) $(if $(COUNT),--count $(COUNT))

# The seeded simulations of `make test` with more seeds: a whole cell in virtual time, the ledger's voters, the node's core, and
# node cores under changing placers. A failure prints its seed; SEED=N runs only that seed.
SEEDS ?= 2000
sim:
	$(needs) test
	@SEEDS=$(SEEDS) cargo nextest run --release --locked --package agent-core --package simulation --profile long \
	  -E 'test(=random::random) or test(=cell::random_cell) or test(recoveries::) or test(preemption_keeps_its_rules) or test(=raft::nothing_acknowledged_is_lost_and_the_ledger_comes_back) or test(=voters::voters_follow_the_nodes_and_nothing_is_lost)'
# Only every twentieth seed of the whole cell is a long run.
	@SEEDS=$$((20 * $(SEEDS))) cargo nextest run --release --locked --package agent-core --package simulation --profile long -E 'test(=whole::whole_cell)'

# A failure prints its seed; SEED=N repeats the same faults.
MINUTES ?= 120
soak: build
	$(needs) test
	@COVEY=$(COVEY) MINUTES=$(MINUTES) cargo test --release --locked --workspace --test scenarios -- --ignored --nocapture long::soak

# Simulates a new machine: a clean copy of HEAD in a Debian without any other packages.
export KEEP
fresh: export COMMAND := $(value RUN)
fresh:
	$(needs) fresh
	@$(AS_ROOT) test-vms/scripts/fresh "$$COMMAND"

# One after another, because each needs all CPUs. 10 rounds of the scenario `linearizable` have 20 crashes.
long:
	$(MAKE) sim
	ROUNDS=10 $(MAKE) test-vm
	$(MAKE) test-deb AGAIN=1
	$(MAKE) week
	$(MAKE) fresh

SECONDS ?= 60
fuzz:
	$(needs) build
	$(needs) fuzz
	@test-vms/scripts/fuzz $(SECONDS)

fmt:
	cargo fmt --all

lint: # the same checks as in .ci/run
	$(needs) build
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets --quiet -- -D warnings
