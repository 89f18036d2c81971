# The benchmarks. The Makefile includes this file.

.PHONY: bench-build bench bench-stock bench-append bench-connections bench-bases bench-compaction bench-journals bench-shards
.PHONY: bench-standby-reads bench-front bench-regions bench-open

# The benchmarks measure the programs as the packages have them. The last three crates have no program. They only give the dependencies the
# features that the operator and the agent add.
bench-build:
	CARGO="$(CARGO)" packaging/compile $(PROGRAMS) $(addprefix --package redoubt-,benches kubernetes vip schema)

help.bench = compare with a stock Redis, WAITAOF and twemproxy; counts system calls with perf and instructions with valgrind, if they are there (ARGS="--proxy NAME=HOST:PORT" adds another proxy)
bench: servers twemproxy versions networks clients bench-build
	REDOUBT_CLIENTS_DIR="$(abspath $(CLIENTS))" $(TARGET)/dist/redoubt-bench targets $(ARGS)

help.bench-stock = the same with mixed loads, appendfsync always and dedicated connections
bench-stock: servers twemproxy versions bench-build
	$(TARGET)/dist/redoubt-bench stock

help.bench-append = compare the journal with a bare quorum append
bench-append: bench-build
	$(TARGET)/dist/redoubt-bench append

help.bench-connections = 10,000 clients at once: memory and latency (fewer with a login or their own server connections, where ulimit -Hn is below 20,400)
bench-connections: servers bench-build
	$(TARGET)/dist/redoubt-bench connections $(ARGS)

help.bench-bases = a compaction, full syncs, catching up and a killed master, with a gigabyte (8 GiB of disk)
bench-bases: servers bench-build
	$(TARGET)/dist/redoubt-bench bases

help.bench-compaction = restarts, the cost and duration of compactions, and retention (ARGS="restart --dataset 1mb --values small" for some rows)
bench-compaction: servers bench-build
	$(TARGET)/dist/redoubt-bench compaction $(ARGS)

help.bench-journals = 1, 10 and 100 journals on three nodes, beside separate nodes for each: 6 minutes at most
bench-journals: servers bench-build
	RUST_BACKTRACE=0 $(TARGET)/dist/redoubt-bench journals

help.bench-shards = the pause of a move, a large key beside MIGRATE, and the CPU time of a shard, and eight shards on one node thread and on four
bench-shards: servers bench-build
	ulimit -n "$$(ulimit -Hn)"; $(TARGET)/dist/redoubt-bench shards $(ARGS)

help.bench-standby-reads = the CPU time and round trips of a current read at a standby (ARGS=costs or ARGS=round-trips for one part)
bench-standby-reads: servers networks bench-build
	$(TARGET)/dist/redoubt-bench standby-reads $(ARGS)

help.bench-front = the delay of a handover for 1,000 kept clients, their rates, and a front beside HAProxy (ARGS="--baseline DIR" compares with another build)
bench-front: servers networks bench-build
	$(TARGET)/dist/redoubt-bench front $(ARGS)

help.bench-regions = a mirror that is 100 ms away: its delay, the pause of a switch, and its catch-up
bench-regions: servers networks bench-build
	unshare --net --mount --propagation private sh -c 'mount -t tmpfs tmpfs /run && exec $(TARGET)/dist/redoubt-bench regions'

help.bench-open = how long a node takes to open 10 GiB, and how much memory (12 GiB of disk)
bench-open: bench-build
	$(TARGET)/dist/redoubt-bench open
