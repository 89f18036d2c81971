# The runs that take too long for CI, or need more programs. The Makefile includes this file.

# Tests use fixed seeds. The value `new` in a seed's variable draws a new one, and the long runs set that value by default.
SEED_VARIABLES := REGIONS_SEED CLIENT_MODE_SEED COMPARE_SEED EVERY_COMMAND_SEED HOSTS_SEED HUNT_SEED JOURNALS_SEED MEMBER_SEED OPERATOR_SEED REDOUBT_TEST_SEED SHARD_SEED
NEW_SEEDS = $(foreach variable,$(SEED_VARIABLES),$(variable)=$(or $($(variable)),new))
# Long runs test the checked programs, or those of PROGRAMS_DIR. They use Cargo's own runner, because nextest ends a test that runs for long.
LONG_RUN = $(NEW_SEEDS) REDOUBT_BIN_DIR="$(abspath $(call programs_of,simulator))" RUST_BACKTRACE=0 $(CARGO) test --workspace $(PLANTED)

.PHONY: sentinel-clients replica-readers cluster-clients rolling-clients planned-events three-hosts front-clients from-sentinel examples day regions
.PHONY: ui-check nightly release checked simulator simulate simulate-planted record-planted compare hunt outages remedies memory-limits
.PHONY: server-faults calm hosts client-mode folds adoption configurations journals shards operator members handovers kubernetes
.PHONY: aged arm64 containers record-greetings fuzz stores every-command

compare every-command hunt outages hosts journals: export PROXY_THREADS := $(PROXY_THREADS)
journals shards: export NODE_THREADS := $(NODE_THREADS)

# The system test of Sentinel clients, with the libraries for Go and Java.
help.sentinel-clients = run the Sentinel clients of go-redis, Jedis and Lettuce through failovers; needs Go, a JDK and Maven
sentinel-clients: servers nextest test-build java-clients
	go build -C tests/clients/go -buildvcs=false -o "$(abspath $(CLIENTS))/go/sentinel" .
	SENTINEL_CLIENTS='go/sentinel.go go/sentinel.go,tls java/Sentinel.java' \
		$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter -E 'test(failover::sentinel::libraries::)'

help.replica-readers = Redisson and Lettuce read from replicas through ten handovers; needs a JDK and Maven
replica-readers: servers nextest test-build java-clients
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored all --no-capture -E 'test(failover::replica_readers::)'

help.cluster-clients = run the cluster client of go-redis against shards; needs Go
cluster-clients: servers versions nextest test-build
	go build -C tests/clients/go -buildvcs=false -o "$(abspath $(CLIENTS))/go/cluster" ./cluster
	CLUSTER_CLIENTS='go/cluster.go,2 go/cluster.go,3' \
		$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter -E 'test(shards::clients::cluster_clients_)'
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored only -E 'test(shards::stock_comparison::)'

# The output ends with a table of what each library noticed, on Redoubt and on a stock cluster.
help.rolling-clients = seven cluster clients through a rolling restart and a rebalance, beside a stock cluster; needs Go, a JDK and Maven
rolling-clients: servers clients nextest test-build java-clients
	go build -C tests/clients/go -buildvcs=false -o "$(abspath $(CLIENTS))/go/rolling" ./rolling
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored all --no-capture -E 'test(shards::clients::rolling::)'

# The output ends with the counts of each queue.
PLANNED_EVENTS ?= 100
help.planned-events = BullMQ and redis-py through $(PLANNED_EVENTS) handovers and restarts; no job may be lost or run twice (PLANNED_EVENTS=N)
planned-events: servers networks clients test-build
	PLANNED_EVENTS=$(PLANNED_EVENTS) REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" REDOUBT_CLIENTS_DIR="$(abspath $(CLIENTS))" RUST_BACKTRACE=0 \
		$(CARGO) test --workspace $(PLANTED) --test system -- --nocapture failover::planned::queues::

# These boot Debian systems with systemd, and need root. One test runs at a time, and prints its figures.
HOST_TESTS = $(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored all --no-capture -E
help.three-hosts = deployments of `redoubt setup` under systemd, through faults, routine changes and each recovery of the manual
three-hosts: system-tools test-build
	$(HOST_TESTS) 'test(privileged::three_hosts::) & not test(/::(from_sentinel|front)::/)'

help.front-clients = six libraries behind a front, while every server is upgraded and every host reboots; needs Go, a JDK, Maven and phpredis
front-clients: system-tools test-build java-clients
	@php --ri redis >/dev/null || { echo 'Install PHP with phpredis: apt-get install --no-install-recommends php-cli php-redis' >&2; exit 1; }
	go build -C tests/clients/go -buildvcs=false -o "$(abspath $(CLIENTS))/go/front" ./front
	$(HOST_TESTS) 'test(privileged::three_hosts::front::)'

help.from-sentinel = the move from three real Sentinels, with the old master killed at each step; prints the longest pauses
from-sentinel: system-tools test-build
	$(HOST_TESTS) 'test(privileged::three_hosts::from_sentinel::)'

help.examples = test the examples of the gRPC API, including the one in Go; needs Go
examples: servers clients nextest test-build
	@$(FETCH) protoc
	go generate -C examples/go
	go build -C examples/go -buildvcs=false -o "$(abspath $(CLIENTS))/go/follow" .
	EXAMPLES=go/follow.go $(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter -E 'test(/^examples::/)'

# The output says how soon each fault was reported. Creates network namespaces, so it needs root.
help.day = a day of changes and faults under the operator, watched by a real Prometheus, in network namespaces
day: servers networks versions prometheus nextest test-build
	DAY_FAULTS=1 $(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --no-capture -E 'test(/^day::/)'

REGIONS_SWITCHES ?= 100
REGIONS_DISASTERS ?= 20
help.regions = 100 switches under faults, and 20 lost regions (REGIONS_SWITCHES=N, REGIONS_DISASTERS=N, REGIONS_SEED=S)
regions: servers networks checked
	REGIONS_SWITCHES=$(REGIONS_SWITCHES) REGIONS_DISASTERS=$(REGIONS_DISASTERS) \
		$(LONG_RUN) --test system -- --nocapture --test-threads 1 regions::chaos::

# The test has a network namespace of its own, in which it counts the traffic. So it needs root.
help.aged = compare a deployment and an archive after one and after ten years of generated history; the last release makes the first year
aged: servers networks nextest test-build
	release=$$(CARGO="$(CARGO)" tests/released/build $(LAST_RELEASE) $(TARGET)/releases) && UPGRADE_FROM_BIN_DIR="$$release/bin" \
		$(NEXTEST) run --workspace --tests $(PLANTED) --profile aged --ignore-default-filter --run-ignored all --no-capture -E 'test(::the_tenth_year_)'

# The upgrade's tests take the arm64 programs for the earlier version. So both kinds of node form one cluster, and open each other's data.
ARM64_TARBALL ?=
EMULATED := $(abspath $(TARGET))/emulated/bin
help.arm64 = run the arm64 packages under qemu-user: the README's tour, the stored formats, and a cluster with this host's nodes (ARM64_TARBALL=FILE skips the build)
arm64: $(if $(ARM64_TARBALL),,packages-arm64) servers networks nextest test-build
	@$(call install,gcc-aarch64-linux-gnu qemu-user)
	tests/emulate-arm64 $(or $(ARM64_TARBALL),$(TARGET)/packages/redoubt-$$($(call version_in,.))-linux-aarch64.tar.gz) $(EMULATED)
	REDOUBT_BIN_DIR=$(EMULATED) $(CARGO) test --workspace $(PLANTED) --test system -- --test-threads=1 manual::the_tour_ releases::stored::
	UPGRADE_FROM_BIN_DIR=$(EMULATED) REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" \
		$(CARGO) test --workspace $(PLANTED) --test system -- --nocapture --test-threads=1 releases::upgrade::

help.ui-check = test the web page in headless Chromium, which it installs; screenshots go to $(TARGET)/ui-check
ui-check: servers test-build
	@$(call install,chromium python3)
	python3 -B tests/ui_check.py $(TARGET)/debug/redoubt $(TARGET)/ui-check $(PORT_BASE)

# Proptest saves a failing case in the crate's proptest-regressions, and tries it first from then on.
NIGHTLY_CASES ?= 100000
NIGHTLY = PROPTEST_CASES=$(NIGHTLY_CASES) $(CARGO) test --lib --package redoubt-features $(PLANTED)
help.nightly = run the storage property tests $(NIGHTLY_CASES) times instead of 256 (NIGHTLY_CASES=N for another number)
nightly:
	$(NIGHTLY) --package redoubt-journal-storage -- --skip fuzz:: --skip workers::
	$(NIGHTLY) --package redoubt-journal -- raft::checkpoint

release:
	$(CARGO) build --release --workspace --exclude redoubt-simulator

# The checked build is optimized, but has all assertions. Its planted bugs stay off unless a variable names them.
BUILD_CHECKED := $(CARGO) build --workspace --features redoubt-env/planted-bugs
checked:
	$(if $(PROGRAMS_DIR),,$(BUILD_CHECKED) --profile simulator --bins $(addprefix --exclude redoubt-,simulator model benches example))

# How long `make simulate` runs new seeds, the one seed that it repeats instead, and the kinds of fault that it is limited to.
SIMULATE_TIME ?= 10m
SEED ?=
FOCUS ?=
SIMULATOR := $(TARGET)/$(if $(TUNED),tuned-)simulator/redoubt-simulator
BUILD_SIMULATOR := $(BUILD_CHECKED) --bin redoubt-simulator
simulator:
ifeq ($(TUNED),)
	$(BUILD_SIMULATOR) --profile simulator
else
	@$(FETCH) llvm-profdata
	tests/simulator/build-tuned $(abspath $(TARGET)) $(BUILD_SIMULATOR)
endif

help.simulate = run new seeds of the simulator for $(SIMULATE_TIME) (SIMULATE_TIME=T, FOCUS=KIND,KIND, TUNED=1); SEED=N repeats and shrinks one
simulate: simulator
	$(SIMULATOR) $(if $(filter-out new,$(SEED)),shrink $(SEED),search --time $(SIMULATE_TIME)) $(if $(FOCUS),--focus $(FOCUS))

help.simulate-planted = print how soon the simulator finds each planted bug
simulate-planted: simulator
	grep '^[a-z]' tests/simulator/planted-bugs.txt | xargs -d '\n' $(SIMULATOR) planted

help.record-planted = record a seed that finds each planted bug, which keeps make planted short
record-planted: test-build
	sed -n '/^$$/q; /^[a-z]/p' tests/simulator/planted-bugs.txt | \
		xargs -d '\n' $(TARGET)/debug/redoubt-simulator planted --recorded --record tests/simulator/planted-bugs.txt

# The output has a table of the compared commands.
COMPARE_COMMANDS ?= 1000000
help.compare = $(COMPARE_COMMANDS) random commands to a plain Redis and through the proxy (COMPARE_COMMANDS=N, COMPARE_SEED=S)
compare: servers versions checked
	COMPARE_COMMANDS=$(COMPARE_COMMANDS) $(LONG_RUN) --test system -- --exact --nocapture --test-threads=1 \
		proxy::same_as_redis::a_random_program_is_answered_as_by_a_plain_server \
		proxy::same_as_redis::with_limits_for_clients_a_program_is_answered_as_by_a_plain_server \
		proxy::same_as_redis::clients_with_users_and_databases_are_answered_as_by_a_plain_server \
		proxy::same_as_redis::during_handovers_kept_clients_are_answered_as_by_a_plain_server \
		proxy::same_as_redis::while_a_script_runs_every_command_is_answered_as_by_a_plain_server
	COMPARE_COMMANDS=$(COMPARE_COMMANDS) $(LONG_RUN) --test system -- --nocapture --test-threads=1 proxy::pools::a_pool_
	COMPARE_COMMANDS=$(COMPARE_COMMANDS) $(LONG_RUN) --test system -- --include-ignored --nocapture --test-threads=1 proxy::same_as_replica::

# Each round sends every command on data in each way, and every tenth round sends the others too. `redis-server` is the server on the PATH.
EVERY_COMMAND_ROUNDS ?= 30
EVERY_COMMAND_SERVERS ?= redis-server redis-7.2.4 redis-7.4.1 redis-8.2.3 redis-8.6.2 redis-8.8.0 valkey-8.1.8 valkey-9.1.2
help.every-command = send every command to each tested server; a standby and an export must equal the master (EVERY_COMMAND_ROUNDS=N, EVERY_COMMAND_SERVERS=NAME, EVERY_COMMAND_SEED=S)
every-command: servers versions test-build
	failed=; for server in $(EVERY_COMMAND_SERVERS); do \
		$(NEW_SEEDS) EVERY_COMMAND_SERVER=$$server EVERY_COMMAND_ROUNDS=$(EVERY_COMMAND_ROUNDS) \
		REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" RUST_BACKTRACE=0 $(CARGO) test --workspace $(PLANTED) --test system -- --exact --nocapture \
			proxy::same_as_master::every_command_leaves_a_standby_and_an_export_equal_to_the_master || failed="$$failed $$server"; \
	done; \
	if [ -n "$$failed" ]; then echo "failed on:$$failed" >&2; exit 1; fi

# The completed reads in each of the three modes of `make hunt`.
HUNT_READS ?= 10000000
# Three modes: dedicated connections, shared connections, and shared connections with clean reads.
help.hunt = $(HUNT_READS) reads while everything is killed and stopped; none may see a lost write (HUNT_READS=N, HUNT_SEED=S)
hunt: servers checked
	HUNT_READS=$(HUNT_READS) $(LONG_RUN) --test guarantees -- --nocapture --test-threads=1 see_only_committed_writes

# The output gives the length of each kind of outage.
OUTAGE_ROUNDS ?= 50
help.outages = how long nothing is written when something dies: $(OUTAGE_ROUNDS) of each kind (OUTAGE_ROUNDS=N)
outages: servers checked
	OUTAGE_ROUNDS=$(OUTAGE_ROUNDS) $(LONG_RUN) --test system -- --nocapture --test-threads=1 failover::outages:: failover::lost_zone::

# Some tests mount small disks, so it needs root.
help.remedies = cause each kind of problem, and follow its printed remedy
remedies: servers versions nextest test-build
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored all -E 'binary(=remedies) & not test(/^(server_faults|calm)::/)'

help.stores = the archive in MinIO and Azurite, with a wrong key, a key that can't delete and a restart of the store; needs Node.js
stores: servers minio clients nextest test-build
	@$(FETCH) azurite-blob
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored all -E 'test(/^bases::archive_stores::/)'

help.memory-limits = count the keys that Redoubt and a stock master keep under each eviction policy and three limits (5 GiB of memory)
memory-limits: servers nextest test-build
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored only --no-capture -E 'test(/^proxy::memory::/)'

help.server-faults = make a server useless in many ways, and print the verdict for each (FAULT_SERVER=valkey-9.1.2)
server-faults: servers versions nextest test-build
	$(NEXTEST) run --workspace --tests $(PLANTED) --ignore-default-filter --run-ignored all --success-output final -E 'test(/^server_faults::/)'

# This uses Cargo's own runner, as the other long runs do.
CALM_MINUTES ?= 30
help.calm = $(CALM_MINUTES) minutes of handovers, compactions and restarts under load, without a false alarm (CALM_MINUTES=N)
calm: servers test-build
	CALM_MINUTES=$(CALM_MINUTES) REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" \
		$(CARGO) test --workspace $(PLANTED) --test remedies -- --ignored --nocapture calm::

# Creates network namespaces, so it needs root.
HOSTS_ROUNDS ?= 200
help.hosts = $(HOSTS_ROUNDS) rounds of host faults, in network namespaces (HOSTS_ROUNDS=N, HOSTS_SEED=S)
hosts: servers networks checked
	HOSTS_ROUNDS=$(HOSTS_ROUNDS) $(LONG_RUN) --test system -- --exact --nocapture \
		privileged::hosts::host_faults_cause_no_lost_write_and_no_stale_read

CLIENT_MODE_KILLS ?= 1000
help.client-mode = $(CLIENT_MODE_KILLS) kills of a replay in client mode (CLIENT_MODE_KILLS=N, CLIENT_MODE_SEED=S)
client-mode: servers checked
	CLIENT_MODE_KILLS=$(CLIENT_MODE_KILLS) $(LONG_RUN) --test system -- --exact --nocapture \
		client_mode::a_target_equals_the_master_however_often_replay_is_killed

# The first test takes three minutes, and the second a quarter of an hour.
FOLDS ?= 20
FOLD_KILLS ?= 100
help.folds = $(FOLDS) compactions under load, then $(FOLD_KILLS) kills during compactions, with one cell and with three (FOLDS=N, FOLD_KILLS=N)
folds: servers checked
	for cells in 1 3; do \
		FOLD_CELLS=$$cells FOLDS=$(FOLDS) FOLD_KILLS=$(FOLD_KILLS) $(LONG_RUN) --test system -- --exact --nocapture --test-threads=1 \
			bases::compaction::a_compacted_journal_stays_bounded_and_equals_a_full_replay \
			bases::compaction::kills_during_compaction_lose_nothing_and_leave_no_files_behind || exit; \
	done

ADOPT_KEYS ?= 1000000
help.adoption = a server with $(ADOPT_KEYS) keys is adopted while it is written to, and exported again (ADOPT_KEYS=N)
adoption: servers checked
	ADOPT_KEYS=$(ADOPT_KEYS) $(LONG_RUN) --test system -- --exact --nocapture \
		proxy::adopt::h22_a_server_is_adopted_under_writes_and_is_not_durable_before

# Each round gives random values to five parameters, until each parameter has had its turn. It prints every finding.
help.configurations = adopt, hand over, compact and restore servers with random parameters, beside stock servers (REDOUBT_TEST_SEED=S)
configurations: servers versions nextest test-build
	$(NEW_SEEDS) CONFIGURATION_ROUNDS=1000 REDOUBT_BIN_DIR="$(abspath $(TARGET))/debug" RUST_BACKTRACE=0 \
		$(CARGO) test --workspace $(PLANTED) --test system -- --nocapture --test-threads=3 proxy::adopt::configuration::random::

# The test holds several connections for each journal.
JOURNALS ?= 100
JOURNALS_ROUNDS ?= 25
help.journals = $(JOURNALS) journals under load while their nodes are killed and replaced (JOURNALS=N, JOURNALS_ROUNDS=N, JOURNALS_SEED=S)
journals: servers checked
	ulimit -n "$$(ulimit -Hn)"; \
	JOURNALS=$(JOURNALS) JOURNALS_ROUNDS=$(JOURNALS_ROUNDS) $(LONG_RUN) --test system -- --nocapture journal::named::chaos::

# The completed moves in each run of `make shards`, and its runs: the default server beside a stock cluster, and the newest servers.
SHARD_MOVES ?= 200
SHARD_RUNS ?= SHARD_STOCK=1 SHARD_SERVER=redis-8.8.0 SHARD_SERVER=valkey-9.1.2
# Creates a network namespace, so it needs root.
help.shards = $(SHARD_MOVES) moves of slots under load and faults, on three servers and a stock Redis Cluster (SHARD_MOVES=N, SHARD_SEED=S)
shards: servers networks versions checked
	for setting in $(SHARD_RUNS); do \
		echo "== $$setting"; \
		env $$setting SHARD_MOVES=$(SHARD_MOVES) $(LONG_RUN) --test system -- --nocapture shards::chaos::moves || exit; \
	done

# The operator's long runs need root.
OPERATOR_ROUNDS ?= 100
help.operator = $(OPERATOR_ROUNDS) rounds of faults in two data centres, in network namespaces (OPERATOR_ROUNDS=N, OPERATOR_SEED=S)
operator: servers networks checked
	OPERATOR_ROUNDS=$(OPERATOR_ROUNDS) $(LONG_RUN) --test operator -- --nocapture chaos::

MEMBER_EDITS ?= 100
help.members = $(MEMBER_EDITS) edits of the members file with crashes, for the journal and for etcd (MEMBER_EDITS=N, MEMBER_SEED=S)
members: servers networks etcd checked
	MEMBER_EDITS=$(MEMBER_EDITS) $(LONG_RUN) --test operator -- --nocapture members::edits::

VIP_HANDOVERS ?= 50
help.handovers = $(VIP_HANDOVERS) handovers of a virtual IP under load, with the longest pause of a client (VIP_HANDOVERS=N)
handovers: servers networks checked
	VIP_HANDOVERS=$(VIP_HANDOVERS) $(LONG_RUN) --test operator -- --nocapture vip::handovers::

# Where `make kubernetes` keeps the API server that it builds.
KUBE_BUILT ?= $(TOOLS)/kubernetes-built/bin
help.kubernetes = the operator against two API servers of the newest tested Kubernetes, which it builds with Go
kubernetes: servers networks schemas checked
	operator/tests/fetch-kubernetes $(KUBE_BUILT) --build
	KUBE_BIN="$(abspath $(KUBE_BUILT))" KUBE_AWAY_SECONDS=60 $(LONG_RUN) --test operator -- --nocapture --test-threads=1 kubernetes::

SCENARIOS ?= compose chart limits upgrade operator
help.containers = build the image, and run compose, the chart and the operator on real Docker and kubelets, as root (SCENARIOS=build compiles in the Containerfile)
containers: test-build
	@$(call install,iproute2 iptables conntrack mmdebstrap binutils jq openssl python3)
	release=$$(CARGO="$(CARGO)" tests/released/build $(LAST_RELEASE) $(TARGET)/releases) && \
		tests/containers/run $(TARGET)/containers/tools $(call programs_of,debug) "$$release" images $(SCENARIOS)

# The test `proxy::greetings` replays the recordings.
help.record-greetings = record what nine client libraries send when they connect and while they are idle; needs Go, a JDK, Maven and phpredis
record-greetings: servers
	@$(call install,nodejs npm python3-venv)
	tests/clients/greetings/install $(CLIENTS)/greetings
	python3 -B tests/clients/greetings/record.py $(CLIENTS)/greetings >$(CLIENTS)/greetings/recorded.txt
	cp $(CLIENTS)/greetings/recorded.txt tests/clients/greetings/

# Runs each target for FUZZ_SECONDS. In tests/fuzz, failing inputs go to artifacts/, and inputs that reach new code go to corpus/. The project
# has no unsafe code, so it needs no sanitizer. The coverage flags are unstable, so they need RUSTC_BOOTSTRAP.
FUZZ_SECONDS ?= 60
FUZZ_TARGETS := record values directory request pass reply stream psync
help.fuzz = fuzz the parsers of disk and network input, $(FUZZ_SECONDS) s each (FUZZ_SECONDS=N)
fuzz: cxx
	@$(FETCH) cargo-fuzz
	@export RUSTC_BOOTSTRAP=1; \
	for target in $(FUZZ_TARGETS); do \
		log=$(TARGET)/fuzz-$$target.log; \
		if $(CARGO) fuzz run --fuzz-dir tests/fuzz --sanitizer none $$target -- \
			-max_total_time=$(FUZZ_SECONDS) -max_len=40000 -timeout=30 >$$log 2>&1; \
		then echo "fuzz $$target: $$(grep '^Done' $$log)"; \
		else tail -60 $$log; echo "fuzz $$target failed" >&2; exit 1; fi; \
	done
