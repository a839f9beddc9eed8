# `make help` lists the targets. All of them can be repeated; existing results are reused.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.PHONY: help page build client check-clients dist deb release test-deb test test-programs test-slow test-cgroup-v2 test-install test-firewalls test-vm test-arm week demo book picture plot chart recording bench experiments sim soak fuzz fresh long fmt lint

TRIPLE     := $(shell uname -m)-unknown-linux-gnu
TARGET_DIR := $(abspath $(or $(CARGO_TARGET_DIR),target))
# The quick build of the demo and the tests, and the optimised build of `make build`.
QUICK      := $(TARGET_DIR)/$(TRIPLE)/debug
BUILT      := $(TARGET_DIR)/$(TRIPLE)/release
COVEY      := $(CURDIR)/target/release/covey
PROGRAMS   := covey covey-lab covey-hello
# Tools that test-vms/scripts/needs has installed.
CACHE      := $(or $(COVEY_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/covey)
export COVEY_CACHE := $(CACHE)
export PATH := $(CACHE)/tools/node/bin:$(PATH):$(CACHE)/tools/bin:$(CACHE)/tools/mdbook/bin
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
	  'make demo [KEEP=1]              watch an application on three simulated machines; KEEP lets you explore afterwards' \
	  'make test                       install missing packages, and run the tests' \
	  'make build                      build the optimised target/release/covey and covey-lab' \
	  'make page                       build only the web page, which the other targets embed in the binary' \
	  'make deb [ARCH=amd64|arm64]     build a small and reproducible binary, and its package in target/debian' \
	  'make release [ARCHES=amd64]     build the binaries, packages, checksums and signatures in target/dist/release' \
	  'make client                     build only the client, as target/release/covey-client' \
	  'make check-clients              check that the client compiles for macOS and Windows' \
	  'make fmt, make lint             format the code; check the format and the lints' \
	  'make book                       build the documentation with mdBook into target/book/docs' \
	  'make experiments [DATA=]        repeat the experiments of the Borg paper, and draw their plots for the book' \
	  'make bench [NAME=] [COUNT=]     run the benchmarks beside Nomad, Kubernetes, Docker, crun and restic; NAME selects among:' \
	  '                                $(BENCHES)' \
	  '' \
	  'make long                       run the slow tests, which takes hours. You can run each part alone:' \
	  '  make sim [SEEDS=2000]         the simulations and property tests, with many seeds' \
	  '  make test-slow [NAME=]        the tests that are marked as slow' \
	  '  make test-cgroup-v2 [NAME=]   the container tests in a virtual machine with cgroup v2' \
	  '  make test-install             the last commit, as cargo install --git builds it' \
	  '  make test-firewalls [BINARY=] a service while ufw, firewalld and systemd-networkd are enabled and reloaded' \
	  '  make test-vm [SCENARIO=]      the main scenarios, with virtual machines as hosts' \
	  '  make test-deb [AGAIN=1]       the package under systemd; AGAIN also compares it with a second build' \
	  '  make week [PART=] [BINARY=]   the first minutes of a new user and the week of a team, with real programs' \
	  '  make soak [MINUTES=120]       updates, drains and batch jobs on five hosts, with a fault each minute' \
	  '  make fresh [RUN=] [KEEP=1]    make demo and make test (or RUN) in a minimal Debian; KEEP keeps its build' \
	  '' \
	  'make test-arm                   run containers with the arm64 binary on an emulated machine' \
	  'make fuzz [SECONDS=60]          run each fuzz target (or only FUZZERS="dns mesh") for that long' \
	  'make chart                      draw docs/peers.svg from the tables in docs/performance.md' \
	  'make picture, plot, recording   make the README'\''s picture, plot and recording'

BENCHES := submit idle logs history render nomad-1 nomad-5 nomad-idle nomad-faults nomad-faults-default kubernetes compose sizing names mesh proxy flood pull backup mirror mirror-db beside disk hog reclaimed forecast scaling placement packing submissions scale

# agent/web/build.rs embeds $(PAGE)/dist. Files there keep their times if they are unchanged, so a stamp records the last build.
PAGE        := agent/web/page
NPM         := npm --prefix $(PAGE) --no-update-notifier
NPM_STAMP   := $(PAGE)/node_modules/.package-lock.json
PAGE_STAMP  := $(PAGE)/node_modules/.built
# The directories are listed too, because their times show that a file was deleted.
PAGE_INPUTS := agent/web/openapi.json $(wildcard $(PAGE)/*.json $(PAGE)/*.ts $(PAGE)/*.html) $(shell find $(PAGE)/src)

page: $(PAGE_STAMP)
	@:

$(NPM_STAMP): $(PAGE)/package-lock.json
	$(needs) page
	@echo "installing the page's npm packages"
	@$(NPM) ci --include=dev --ignore-scripts --no-audit --no-fund --loglevel=error >/dev/null

$(PAGE_STAMP): $(NPM_STAMP) $(PAGE_INPUTS)
	$(needs) page
	@echo "building the page"
	@$(NPM) run --silent build
	@touch $@

ifeq ($(wildcard $(PAGE)/dist/index.html),)
.PHONY: $(PAGE_STAMP)
endif

build: page
	$(needs) build
	cargo build --release --locked --package covey --package covey-hello --package test-vms $(PROGRAMS:%=--bin %)
	@mkdir -p $(dir $(COVEY))
# Copies instead of links, because installed programs are copies too: the page cache holds a copied file in larger folios than
# a linker's output, and the kernel maps those faster. This makes the start of a container 10 % cheaper.
	@for program in $(PROGRAMS); do \
	  rm -f $(dir $(COVEY))$$program; \
	  cp $(BUILT)/$$program $(dir $(COVEY)); \
	done

# Needs only Rust, a C compiler and Node.js, and also works on macOS.
client: page
	cargo build --release --locked --package covey-client
	@mkdir -p $(dir $(COVEY))
	@install $(TARGET_DIR)/$$(rustc --print host-tuple)/release/covey-client $(dir $(COVEY))

check-clients:
	@test-vms/scripts/check-clients

NATIVE := $(shell dpkg --print-architecture 2>/dev/null)
ARCH  ?= $(NATIVE)
CROSS  = $(filter-out $(NATIVE),$(ARCH))

# The binary of the packages, target/dist/covey-ARCH.
dist: page
	$(needs) build
	$(if $(CROSS),test-vms/scripts/cross) packaging/build $(ARCH)

# For another architecture, the native binary writes the man pages and completions.
deb: dist $(if $(CROSS),build)
	$(needs) deb
	packaging/pack $(ARCH) target/dist/covey-$(ARCH) $(if $(CROSS),$(COVEY),target/dist/covey-$(ARCH)) target/debian/covey_$(ARCH).deb

# See CONTRIBUTING.md.
ARCHES ?= amd64 arm64
release:
	$(if $(filter amd64,$(NATIVE)),,$(error make release needs Debian or Ubuntu on amd64))
	$(needs) release
	$(if $(COVEY_SIGNING_KEY),$(needs) sign)
	packaging/assemble --check
	for arch in $(ARCHES); do $(MAKE) dist ARCH=$$arch; done
	rm -rf target/dist/release
	ARCHES='$(ARCHES)' packaging/assemble target/dist target/dist/release

test-deb: deb
	$(needs) test
	$(needs) fresh
	COVEY=$(CURDIR)/target/dist/covey-amd64 $(NEXTEST) --test it --profile long \
	  --run-ignored only -E 'package(test-vms) & test(/^package::/)'
	$(if $(AGAIN),packaging/reproduce $(ARCH))

# The programs that tests run, and the tests themselves.
test-programs: page
	$(needs) test
	$(needs) build
	cargo build --locked --workspace --tests --example shim --example responder --example mesh_process --example mirror_process

# Nothing follows the test runner's summary, which scripts read.
test: test-programs
	@$(SKIPPED)
	@COVEY_HELLO=$(QUICK)/covey-hello $(NEXTEST) --tests

# The tests that are marked as slow, with the optimised binary. NAME selects some of them.
test-slow: build test-programs
	$(needs) fresh
	$(needs) ship
	$(needs) advice
	@filter=$$($(SKIPPED) --slow); \
	  COVEY=$(COVEY) $(NEXTEST) --tests --profile long --run-ignored only -E "$$filter" $(NAME)

# The container tests, in a virtual machine that has only cgroup v2.
test-cgroup-v2: build test-programs
	@COVEY=$(COVEY) COVEY_HELLO=$(QUICK)/covey-hello test-vms/scripts/on-cgroup-v2 $(NAME)

# Runs cargo in / so that this checkout's configuration does not apply.
test-install: test-programs
	cd / && cargo install --git file://$(CURDIR) covey --locked --debug --root $(CACHE)/installed --target-dir $(CACHE)/installed/target
	@$(AS_ROOT) env COVEY_HELLO=$(QUICK)/covey-hello test-vms/scripts/try-installed $(CACHE)/installed/bin/covey $(QUICK)/covey-lab

# BINARY needs covey-lab in its directory.
test-firewalls: $(if $(BINARY),,build)
	$(needs) test
	$(needs) fresh
	@$(AS_ROOT) test-vms/firewalls/run $(or $(abspath $(BINARY)),$(COVEY))

# The end-to-end tests of `make test`, with emulated virtual machines instead of namespaces as hosts. Each takes minutes.
# Distant hosts are always namespaces, and `make test-slow` runs their tests.
SCENARIO ?= agent_killed all_off_and_on linearizable node_crashed placer_crashed split
test-vm: build test-programs
	@COVEY=$(COVEY) COVEY_LAB_VM=1 $(NEXTEST) --test it --profile long \
	  --run-ignored all -E 'package(test-vms) & test(/^scenarios::/) & not test(distant_hosts)' $(SCENARIO:%=::%::)

# See docs/testing.md. PART is readme, week or package. BINARY needs covey-lab in its directory.
week: $(if $(BINARY),,build) $(if $(filter package,$(PART)),deb)
	$(needs) test
	$(needs) fresh
	@COVEY=$(or $(abspath $(BINARY)),$(COVEY)) COVEY_PACKAGE=$(CURDIR)/target/debian/covey_amd64.deb \
	  cargo test --locked --workspace --test week -- $(PART)

# See docs/install.md.
test-arm:
	$(MAKE) deb ARCH=arm64
	test-vms/scripts/cross test-vms/arm/boot target/dist/covey-arm64

# The checks come first, so that nobody waits for a build that they cannot run.
demo:
	$(needs) demo
	$(needs) build
	@$(MAKE) --no-print-directory page
	cargo build --locked --workspace $(PROGRAMS:%=--bin %)
	@$(AS_ROOT) env COVEY=$(QUICK)/covey test-vms/demo/three-nodes $(if $(filter 1,$(KEEP)),--keep)

# Takes mdBook from conda-forge if micromamba is there, because compiling it takes minutes.
book:
	@command -v mdbook >/dev/null \
	  || { command -v micromamba >/dev/null && micromamba create --yes --quiet --prefix $(CACHE)/tools/mdbook --channel conda-forge mdbook; } \
	  || (cd / && cargo install mdbook --locked --root $(CACHE)/tools)
	mdbook build
	cp -R examples target/book

picture: build
	$(needs) demo
	$(needs) picture
	@$(AS_ROOT) env COVEY=$(COVEY) $(CACHE)/tools/python/bin/python -B test-vms/page/picture.py docs/page.png

plot: build
	$(needs) demo
	$(needs) picture
	@$(AS_ROOT) env COVEY=$(COVEY) python3 -B test-vms/demo/plot.py docs/reclaimed.svg

chart:
	@python3 -B test-vms/demo/chart.py docs/performance.md docs/peers.svg

recording: build
	$(needs) demo
	$(needs) picture
	@$(AS_ROOT) env COVEY=$(COVEY) python3 -B test-vms/demo/record.py docs/first-minute.svg

# BINARY=target/dist/covey-amd64 measures the binary of the package. The table of docs/performance.md is saved in target/bench.md.
bench: build
	$(needs) bench
	@cargo build --release --locked --workspace --bin covey-bench --bin covey-lab --bin covey-hello --example cycles --example planner --example many_agents --example history_week --example scaling_day
	@$(AS_ROOT) env COVEY=$(or $(abspath $(BINARY)),$(COVEY)) $(BUILT)/covey-bench --output target/bench.md $(NAME) $(if $(COUNT),--count $(COUNT))

# Like the benchmarks, this looks for the traces in shared/data, here and in each directory above.
experiments: build
	$(needs) experiments
	@above='$(CURDIR)'; \
	  while [[ -n "$$above" && ! -d "$$above/shared/data" ]]; do above=$${above%/*}; done; \
	  $(dir $(COVEY))covey-lab simulate experiments "$(or $(DATA),$$above/shared/data)" --plots docs

# All tests of the pure cores and the simulations, optimised and with many seeds. Some property tests are also larger when they are
# optimised. A failure prints its seed; SEED=N runs only that seed.
SEEDS ?= 2000
SIM   := cargo nextest run --release --locked --profile long --run-ignored all $(addprefix --package ,model ledger placement gossip agent-core mirror-core sim)
SIM_JOBS    := test(=whole::whole_cell)
SIM_VOLUMES := test(no_acknowledged_row_is_lost_without_a_report)
SIM_STACKS  := test(a_stack_ends_on_one_release)
sim:
	$(needs) test
	@SEEDS=$(SEEDS) $(SIM) -E 'not ($(SIM_JOBS) | $(SIM_VOLUMES) | $(SIM_STACKS))'
# These three print the simulated time and the faults. Only every twentieth seed with jobs is a long run.
	@SEEDS=$$((20 * $(SEEDS))) $(SIM) --no-capture -E '$(SIM_JOBS)'
	@SEEDS=$$((4 * $(SEEDS))) $(SIM) --no-capture -E '$(SIM_VOLUMES)'
	@SEEDS=$(SEEDS) $(SIM) --no-capture -E '$(SIM_STACKS)'

# A failure prints its seed; SEED=N repeats the same faults.
MINUTES ?= 120
soak: build test-programs
	@COVEY=$(COVEY) MINUTES=$(MINUTES) $(NEXTEST) --test it --profile long --run-ignored only --no-capture long::soak

# Simulates a new machine: a clean copy of HEAD in a Debian without any other packages.
export KEEP
fresh: export COMMAND := $(value RUN)
fresh:
	$(needs) page
	$(needs) fresh
# sudo replaces PATH, so the script could not find a Node.js in the user's home directory.
	@$(AS_ROOT) env NODE="$$(node --print process.execPath)" NPM="$$(command -v npm)" test-vms/scripts/fresh "$$COMMAND"

# One after another, because each needs all CPUs. 10 rounds of the scenario `linearizable` have 20 crashes.
long:
	$(MAKE) sim
	$(MAKE) test-slow
	$(MAKE) check-clients
	$(MAKE) test-cgroup-v2
	$(MAKE) test-install
	$(MAKE) test-firewalls
	ROUNDS=10 $(MAKE) test-vm
	$(MAKE) test-deb AGAIN=1
	$(MAKE) week PART='readme week package'
	$(MAKE) soak
	$(MAKE) fresh

SECONDS ?= 60
fuzz:
	$(needs) build
	$(needs) fuzz
	@test-vms/scripts/fuzz $(SECONDS) $(FUZZERS)

fmt: $(NPM_STAMP)
	cargo fmt --all
	$(NPM) run --silent format

# The same checks as in .ci/run. Building the page checks its types.
lint: page
	$(needs) build
	$(needs) lint
	.ci/lint
	$(NPM) run --silent lint
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets --quiet -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --quiet
