# The commands that people and CI run. They need a Rust toolchain, and unpack other missing programs into target/tools.
# Only the targets that use `install` install system packages. `make up`, `make unit`, `make test` and `make lint` never do.

CARGO ?= cargo
# The directory and the first port of `make up`'s cluster. A new cluster begins at port 7000, and an existing one keeps its ports.
DIR ?= ./.redoubt
PORT_BASE ?=
# How many threads the tests' proxies spread their clients over.
PROXY_THREADS ?= 2
# How many threads the tests' nodes spread their journals over.
NODE_THREADS ?= 3
# The commit that `make upgrade` starts from.
LAST_RELEASE ?= 42ce2eef
# The commit that `make record-release` records.
RELEASE ?= HEAD
# The programs of a cluster, without the operator, the tests and the benchmarks.
PROGRAMS := --bins --package redoubt-cli --package redoubt-journal --package redoubt-proxy --package redoubt-replay
# The programs of the packages.
ALL_PROGRAMS := $(PROGRAMS) --package redoubt-agent --package redoubt-operator
TARGET := $(or $(CARGO_TARGET_DIR),target)
# If set, `make up` and the long runs use the programs in this folder or in its bin/, and don't build them.
PROGRAMS_DIR ?=
programs_of = $(if $(PROGRAMS_DIR),$(given_programs),$(TARGET)/$(1))
given_programs = $(patsubst %/redoubt,%,$(or $(firstword $(wildcard $(PROGRAMS_DIR)/bin/redoubt $(PROGRAMS_DIR)/redoubt)), \
	$(error found no program redoubt in $(PROGRAMS_DIR) or its bin/: give the absolute path of an unpacked tarball, without spaces)))
# The directory of the client libraries that tests run against the proxy.
CLIENTS := $(TARGET)/clients
# Programs that this machine lacks. `$(FETCH) TOOL...` unpacks them.
TOOLS := $(TARGET)/tools
FETCH := tests/fetch-tools $(TOOLS)
export PATH := $(abspath $(TOOLS))/bin:$(PATH)
# If set, the packages and the simulator are built with profile-guided optimization.
TUNED ?=
# More arguments for the test runner, such as TESTS='-E "test(adopt)"'.
TESTS ?=
# The crate that `make unit` tests, with or without `redoubt-`.
P ?=
# Tests plant known bugs, to see that they are caught. Clippy and all test builds use these features, so each crate is
# compiled once. Release builds never have them (see `lint`).
PLANTED := --features redoubt-features/planted-bugs
# Proptest takes only a number, and draws a new seed without one.
PROPTEST_SEED = $(if $(filter new,$(PROPTEST_RNG_SEED)),$$(od -An -N4 -tu4 /dev/urandom | tr -d ' '),$(or $(PROPTEST_RNG_SEED),1))
# A backtrace would push the logs of a failed test's cluster out of the kept output, and the logs say more.
NEXTEST = REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" REDOUBT_CLIENTS_DIR="$(abspath $(CLIENTS))" \
	PROPTEST_RNG_SEED=$(PROPTEST_SEED) RUST_BACKTRACE=0 $(CARGO) nextest

.DEFAULT_GOAL := help
.PHONY: help help-all up packages packages-arm64 down unit test-build test test-system test-long planted upgrade record-release lint proto advisories clean

test test-system test-long planted: export PROXY_THREADS := $(PROXY_THREADS)
test test-system test-long: export NODE_THREADS := $(NODE_THREADS)
unit test test-build: export RUSTC_WRAPPER ?= $(abspath tests/unoptimized-tests)

# The variable `help.NAME` describes the target NAME, and stands beside it. `make help` shows these targets.
FIRST_TARGETS := up down clean packages unit test test-system lint simulate bench
show_help = printf '  make %-20s %s\n' $(foreach target,$(1),$(target) '$(subst ','\'',$(help.$(target)))')
described_in = $(shell sed -n 's/^help\.\([a-z-]*\) = .*/\1/p' $(1))

help:
	@$(call show_help,$(FIRST_TARGETS))
	@echo '`make help-all` also lists the other checks, the long runs and the benchmarks.'

help-all:
	@echo 'Build, run and check:'; $(call show_help,$(call described_in,Makefile tests/tools.mk))
	@echo 'Long runs:'; $(call show_help,$(call described_in,tests/long-runs.mk))
	@echo 'Benchmarks:'; $(call show_help,$(call described_in,benches/benchmarks.mk))

help.up = build, and run a whole cluster on this machine (Ctrl-C stops it; the data stays in $(DIR); PORT_BASE=N for other ports; PROGRAMS_DIR=DIR runs an unpacked tarball without a build)
up: servers
	$(if $(PROGRAMS_DIR),,$(CARGO) build --profile trial $(PROGRAMS))
	$(call programs_of,trial)/redoubt dev up --cells 2 --front --dir $(DIR) $(if $(PORT_BASE),--port-base $(PORT_BASE))

help.packages = build an archive and a Debian package of all programs, with their bill and checksums, into $(TARGET)/packages (TUNED=1 for faster programs and a longer build)
packages: $(if $(TUNED),servers)
	@$(FETCH) cargo-about jq
	CARGO="$(CARGO)" packaging/compile $(ALL_PROGRAMS)
	CARGO="$(CARGO)" packaging/notices $(TARGET)/dist
ifneq ($(TUNED),)
	@$(FETCH) llvm-profdata
	CARGO="$(CARGO)" packaging/build-tuned $(TARGET)/dist $(TARGET)/tuned
endif
	NOTICES=$(TARGET)/dist packaging/build $(TARGET)/$(if $(TUNED),tuned/bin,dist) $(TARGET)/packages

ARM64 := aarch64-unknown-linux-gnu
help.packages-arm64 = build the same packages for arm64 on a Debian host with another processor, as root; needs rustup
packages-arm64:
	@$(call install,gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user dpkg-dev)
	@$(FETCH) cargo-about jq
	rustup target add $(ARM64)
	CARGO="$(CARGO)" CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc packaging/compile --target $(ARM64) $(ALL_PROGRAMS)
	CARGO="$(CARGO)" packaging/notices $(TARGET)/$(ARM64)/dist $(ARM64)
	NOTICES=$(TARGET)/$(ARM64)/dist packaging/build $(TARGET)/$(ARM64)/dist $(TARGET)/packages

help.down = stop that cluster from another terminal, or stop the processes that a killed `make up` left running
down:
	@for program in $(call programs_of,trial)/redoubt $(TARGET)/release/redoubt; do \
		if [ -x $$program ]; then exec $$program dev down --dir $(DIR); fi; \
	done; \
	if [ -e $(DIR)/cluster.json ]; then echo 'found no program that could stop the cluster: give the same PROGRAMS_DIR as to `make up`' >&2; exit 1; fi

# The second package gives the crate the features of the whole workspace, so Cargo reuses the build of `make test`.
help.unit = run the tests in the src folder of one crate (P=CRATE, such as P=journal)
unit: nextest $(if $(filter %benches,$(P)),servers)
	$(if $(P),,$(error name a crate, as in `make unit P=journal`))
	$(NEXTEST) run --profile unit $(if $(filter %cli %benches,$(P)),--bins,--lib) \
		--package redoubt-$(P:redoubt-%=%) --package redoubt-features $(PLANTED) $(TESTS)

# Programs and tests are built together. Apart, their dependencies would have other features.
test-build:
	$(CARGO) build --workspace --bins --tests $(PLANTED)

# The tests of `make planted`: the simulator's searches, and the twins outside the crates' src/. The twin of the power cuts
# starts no process.
PLANTED_TESTS := kind(test) & test(/(^|::)(catches_|planted_bugs_|h19_planted_bugs_)/) & not test(/^power_cut::/)
# The tests of `make test-long`. Each line of the file is a pattern for their names.
LONG_TESTS := kind(test) & test(/^($(shell sed '/^\#/d; /^$$/d' tests/long-tests.txt | paste -sd'|'))/) & not ($(PLANTED_TESTS))
# Of the other tests, the default filter in .config/nextest.toml selects those of `make test`. `make test-system` runs the rest.
# It also runs all tests of these crates, so that `make test` need not build them. That changes no crate's features, because
# redoubt-features has those of the whole workspace.
LATER_CRATES := tests simulator server-model benches operator operator-tests agent executor workload vip members kubernetes
QUICK_TESTS := -E 'not ($(PLANTED_TESTS))'
SYSTEM_TESTS := --ignore-default-filter \
	-E '(not default()$(foreach crate,$(LATER_CRATES), | package(=redoubt-$(crate)))) & not ($(PLANTED_TESTS)) & not ($(LONG_TESTS))'
# A filter in TESTS selects among all tests instead.
HAS_FILTER = $(findstring -E,$(TESTS))
QUICK_PACKAGES = --workspace$(if $(HAS_FILTER),, $(LATER_CRATES:%=--exclude redoubt-%))

help.test = run the unit, property and model tests, and system tests of each guarantee; needs no root
test: servers nextest
	$(CARGO) build $(QUICK_PACKAGES) --bins --tests $(PLANTED)
	@$(FETCH) curl
	@$(NEXTEST) run $(QUICK_PACKAGES) --tests $(PLANTED) $(if $(HAS_FILTER),--ignore-default-filter,$(QUICK_TESTS)) $(TESTS)
	@echo '`make test-system` runs the other system tests, the simulator and the tests of the operator.'

help.test-system = run the other tests of CI, as root; lists and installs the system packages that are missing
test-system: system-tools test-build
	$(NEXTEST) run --workspace --tests $(PLANTED) --profile system $(if $(HAS_FILTER),--ignore-default-filter,$(SYSTEM_TESTS)) $(TESTS)

help.test-long = run the slow system tests that CI leaves out, as root
test-long: system-tools test-build
	$(NEXTEST) run --workspace --tests $(PLANTED) --profile system --ignore-default-filter -E '$(LONG_TESTS)' $(TESTS)

help.planted = check that the simulator and the tests with real processes catch the planted bugs, as root
planted: system-tools test-build
	$(NEXTEST) run --workspace --tests $(PLANTED) --profile system --ignore-default-filter $(if $(HAS_FILTER),,-E '$(PLANTED_TESTS)') $(TESTS)

# Both build the programs of another commit, once, in $(TARGET)/releases. The other tests need neither those nor the history.
help.upgrade = a rolling upgrade from the last release and back, under load, also with TLS, shards, fronts and an archive (LAST_RELEASE=COMMIT)
upgrade: servers
	$(CARGO) build --workspace --bins --test system $(PLANTED)
	release=$$(CARGO="$(CARGO)" tests/released/build $(LAST_RELEASE) $(TARGET)/releases) && \
	UPGRADE_FROM_BIN_DIR="$$release/bin" REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" RUST_BACKTRACE=0 \
		$(CARGO) test --workspace $(PLANTED) --test system -- --nocapture --test-threads=1 releases::upgrade::

# Prints the version of the workspace in the folder $(1).
version_in = sed -n 's/^version = "\(.*\)"$$/\1/p' $(1)/Cargo.toml

help.record-release = record the version, API and flags of a commit, which later code must keep (RELEASE=COMMIT)
record-release: clients
	release=$$(CARGO="$(CARGO)" tests/released/build $(RELEASE) $(TARGET)/releases) && \
	$(CLIENTS)/python/bin/python -B tests/released/releases.py record \
		"$$(git log -1 --format=%cs-%h --abbrev=7 $(RELEASE))" "$$release/source" "$$release/bin" && \
	$(call version_in,"$$release/source") >tests/released/version.txt

# Lists each crate that the packages $(1) need, with its features.
features_of = $(CARGO) tree $(1) $(PLANTED) --prefix none --format '{p} {f}' | sed 's/ (\*)$$//' | sort -u

# The checks that are written in Python with type annotations.
TYPED_CHECKS := tests/check-server tests/features-of-profiles tests/make-next-server tests/import-cycles tests/unused-planted-bugs tests/slowest-tests tests/harness/src/regions/link.py \
	tests/system/proxy/same_as_master tests/containers/lab/ledger.py

help.lint = check formatting, clippy, the version, the dependencies and their features, import cycles, and that each planted bug has a test and is in no release build
lint: ruff
	@released=$$(cat tests/released/version.txt) && if [ "$$($(call version_in,.))" = "$$released" ]; then \
		echo "the last release has the version $$released too: raise it, as \"Making a release\" in CONTRIBUTING.md says" >&2; exit 1; \
	fi
	@$(FETCH) cargo-deny mypy
	ruff check --no-cache --select E4,E7,E9,F $$(git ls-files '*.py') $(TYPED_CHECKS)
	mypy --strict --ignore-missing-imports --cache-dir $(TARGET)/mypy --scripts-are-modules examples/python $(TYPED_CHECKS)
	tests/import-cycles
	tests/unused-planted-bugs
	$(CARGO) fmt --all --check
	$(CARGO) deny check --hide-inclusion-graph --deny warnings bans licenses sources
	$(CARGO) clippy --workspace --all-targets $(PLANTED) --features redoubt-cli/programs -- -D warnings
	@$(call features_of,--package redoubt-features) >$(TARGET)/features.txt
	@if $(call features_of,--workspace) | grep -vxFf $(TARGET)/features.txt | grep -Ev '^(redoubt-|$$)'; then \
		echo 'add the crates above, or their users, to tests/features/Cargo.toml: `make unit` would compile crates again' >&2; exit 1; \
	fi
	@tests/features-of-profiles release $(call described_in,$(MAKEFILE_LIST))
	@awk 'FNR == 1 { open = 0 } open && !/^ *(\/\/|$$)/ { if (!/^ *biased;/) { print FILENAME ":" FNR ": select! without `biased;`: its choice would not be a function of the input"; bad = 1 } open = 0 } \
		/select! *{$$/ { open = 1 } END { exit bad }' $$(git ls-files '*.rs')
	@if $(CARGO) tree --workspace --edges features,normal,build --invert redoubt-env | grep -Eq 'planted-bugs|"simulation"'; then \
		echo 'planted bugs or the simulation are in the default features of some crate: release builds would have them' >&2; exit 1; \
	fi

help.proto = generate proto/generated again, after a change of a .proto file
proto:
	REGENERATE=1 $(CARGO) test --package redoubt-schema --package redoubt-features $(PLANTED) --test generated

help.advisories = check the dependencies against the RustSec advisories; needs the network
advisories:
	@$(FETCH) cargo-deny
	$(CARGO) deny check advisories

help.clean = make down, then remove $(DIR) and everything built
clean: down
	rm -rf $(DIR)
	$(CARGO) clean

include tests/tools.mk tests/long-runs.mk benches/benchmarks.mk
