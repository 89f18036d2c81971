"""Takes all client libraries through a rolling restart and a rebalance, on Redoubt and then on a stock cluster. report.py judges the results.

tests/system/shards/clients/rolling.rs starts both systems, and describes the argument and the lines.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable

from administrator import Administrator, Node, Redoubt, Stock, until
from load import ENVIRONMENT, SOURCES, WORKERS, Load, Record
from redis.cluster import RedisCluster
from report import HANDOVER, MOVE, RESTART, print_results, problems

START_SECONDS_MAX = 60
# A library hangs if an operation has not succeeded so long after the cluster is whole again.
RECOVERY_SECONDS_MAX = 15


async def check_socket_io(port: int) -> list[str]:
    command = ["node", f"{SOURCES}/socket_io.cjs", str(port)]
    child = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE, env=ENVIRONMENT)
    out, _ = await child.communicate()
    return out.decode().splitlines() + ["socket.io has crashed"] * bool(child.returncode)


async def measure_replica_reads(admin: Administrator, loads: list[Load]) -> None:
    """The servers can't tell the libraries apart, so each library runs alone for a moment."""
    for load in loads:
        load.begin_step("measurement")
        load.running.clear()
    for load in loads:
        await asyncio.gather(*(other.finish_rounds() for other in loads))
        before = await admin.reads_at_servers()
        load.running.set()
        await load.recover(RECOVERY_SECONDS_MAX)
        load.running.clear()
        at_replicas, at_all = (now - then for now, then in zip(await admin.reads_at_servers(), before))
        load.record.replica_percentages.append(100 * at_replicas // max(at_all, 1))
    for load in loads:
        load.running.set()


async def perform_steps(admin: Administrator, loads: list[Load]) -> None:
    async def step(kind: str, action: Awaitable[None]) -> None:
        print(f"{type(admin).__name__}: {kind}", flush=True)
        for load in loads:
            load.begin_step(kind)
        await action
        await until(admin.check_whole)
        await asyncio.gather(*(load.recover(RECOVERY_SECONDS_MAX) for load in loads))

    for shard in range(len(admin.shards)):
        await step(RESTART, admin.restart_replica(shard))
        await step(HANDOVER, admin.hand_over(shard))
        await step(RESTART, admin.restart_replica(shard))
    # Each move is a step, because a later change of the map can wake a deaf subscriber.
    await step(MOVE, admin.move(0, 2, range(0, 128)))
    await step(MOVE, admin.move(1, 2, range(5461, 5589)))
    await step(MOVE, admin.rebalance())


def count_lost_writes(port: int, loads: list[Load]) -> None:
    with RedisCluster("127.0.0.1", port) as client:
        for load in loads:
            for lane in load.keys:
                load.record.writes += lane.written
                load.record.lost_writes += len(set(range(lane.written)) - set(map(int, client.smembers(lane.name))))


async def run_on(admin: Administrator) -> tuple[dict[str, Record], list[str]]:
    """Returns each library's record, and the failures of socket.io."""
    ports = [node.port for node in admin.nodes]
    await until(admin.check_whole)
    loads = [await Load.start(library, ports) for library in WORKERS]
    try:
        await asyncio.gather(*(load.recover(START_SECONDS_MAX) for load in loads))
        await measure_replica_reads(admin, loads)
        await perform_steps(admin, loads)
        await measure_replica_reads(admin, loads)
    finally:
        await asyncio.gather(*(load.stop() for load in loads))
    count_lost_writes(ports[0], loads)
    return {load.library: load.record for load in loads}, await check_socket_io(ports[0])


async def main() -> int:
    setup = json.loads(sys.argv[1])
    cells, servers = ([[Node(*node) for node in shard] for shard in setup[name]] for name in ("cells", "servers"))
    ours, our_socket_io = await run_on(Redoubt(cells, setup["redoubt"], setup["endpoints"], setup["dataset"]))
    stock, stock_socket_io = await run_on(Stock(servers))
    print_results(ours, stock)
    print(f"socket.io: {our_socket_io or 'works'} / {stock_socket_io or 'works'}")
    found = [f"{library}: {text}" for library in ours for text in problems(ours[library], stock[library])] + our_socket_io
    for text in found:
        print(f"FAILED: {text}")
    return 1 if found else 0


sys.exit(asyncio.run(main()))
