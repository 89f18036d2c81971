"""The steps of a careful administrator, on Redoubt and on a stock cluster. Shards count from 0, and each has two nodes."""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from redis.asyncio import Redis
from redis.asyncio.retry import Retry
from redis.backoff import NoBackoff
from redis.exceptions import RedisError

SECONDS_MAX = 60
# A restarted node stays down so long. A client that waits for the node then exceeds the margin for noise.
DOWN_SECONDS = 3


@dataclass
class Node:
    """A cell or a stock server. Clients connect to `port`."""

    port: int
    server_port: int
    name: str


class NotYet(Exception):
    pass


async def until(check: Callable[[], Awaitable[object]]) -> None:
    deadline = time.monotonic() + SECONDS_MAX
    while True:
        try:
            await check()
            return
        except (NotYet, RedisError):
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(0.1)


async def ask(port: int, *command: str) -> Any:
    retry = Retry(NoBackoff(), 0)
    async with Redis(host="127.0.0.1", port=port, protocol=2, decode_responses=True, socket_timeout=5, retry=retry) as client:
        return await client.execute_command(*command)


async def run(line: str, program: str = "redis-cli") -> None:
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(program, *line.split(), stdin=asyncio.subprocess.DEVNULL, stdout=pipe, stderr=pipe)
    out, err = await child.communicate()
    if child.returncode:
        raise NotYet(f"{program} {line}: {(out + err).decode()[-2000:]}")


async def ask_test(line: str) -> None:
    await asyncio.to_thread(input, f"{line}\n")


class Administrator(ABC):
    def __init__(self, shards: list[list[Node]]) -> None:
        self.shards = shards
        self.nodes = [node for shard in shards for node in shard]

    async def roles(self, shard: int) -> tuple[Node, Node]:
        """Returns the master and its connected replica."""
        first, second = self.shards[shard]
        for master, replica in (first, second), (second, first):
            is_master = (await ask(master.server_port, "INFO", "replication"))["role"] == "master"
            if is_master and (await ask(replica.server_port, "INFO", "replication")).get("master_link_status") == "up":
                return master, replica
        raise NotYet(f"shard {shard} lacks a master or a connected replica")

    async def check_whole(self) -> None:
        """Checks that every node serves, and tells clients the same slots and the true roles."""
        pairs = {tuple(node.port for node in await self.roles(shard)) for shard in range(len(self.shards))}
        maps = set()
        for node in self.nodes:
            ranges = await ask(node.port, "CLUSTER", "SLOTS")
            owners = {(first, last): tuple(entry[1] for entry in entries) for first, last, *entries in ranges}
            maps.add(frozenset(owners.items()))
            if set(owners.values()) != pairs or len(maps) > 1 or "cluster_state:ok" not in await ask(node.port, "CLUSTER", "INFO"):
                raise NotYet(f"port {node.port} lists {owners}, and the shards are {pairs}")

    async def restart_replica(self, shard: int) -> None:
        _, replica = await self.roles(shard)
        await ask_test(f"stop {replica.port}")
        await asyncio.sleep(DOWN_SECONDS)
        await ask_test(f"start {replica.port}")

    async def hand_over(self, shard: int) -> None:
        master, replica = await self.roles(shard)
        await self.promote(shard, replica)

        async def check_swapped() -> None:
            if await self.roles(shard) != (replica, master):
                raise NotYet(f"shard {shard} keeps its master")

        await until(check_swapped)

    async def reads_at_servers(self) -> tuple[int, int]:
        """Returns how many reads the replicas' servers have run, and how many all servers have."""
        counts = {"master": 0, "slave": 0}
        for node in self.nodes:
            info = await ask(node.server_port, "INFO", "replication", "commandstats")
            counts[info["role"]] += info.get("cmdstat_sismember", {"calls": 0})["calls"]
        return counts["slave"], sum(counts.values())

    @abstractmethod
    async def promote(self, shard: int, replica: Node) -> None: ...

    @abstractmethod
    async def move(self, source: int, target: int, slots: range) -> None:
        """The slots must be the lowest of the source."""

    @abstractmethod
    async def rebalance(self) -> None: ...


class Redoubt(Administrator):
    def __init__(self, shards: list[list[Node]], program: str, endpoints: str, dataset: str) -> None:
        super().__init__(shards)
        self.program, self.endpoints, self.dataset = program, endpoints, dataset

    async def redoubt(self, line: str) -> None:
        await run(f"{line} --endpoints {self.endpoints}", self.program)

    async def promote(self, shard: int, replica: Node) -> None:
        await self.redoubt(f"failover --journal {self.dataset}-{shard + 1} --to {replica.name}")

    async def move(self, source: int, target: int, slots: range) -> None:
        await self.redoubt(f"shards move {self.dataset} --slots {slots[0]}-{slots[-1]} --to {self.dataset}-{target + 1} --yes")

    async def rebalance(self) -> None:
        await self.redoubt(f"shards rebalance {self.dataset} --yes")


class Stock(Administrator):
    async def promote(self, shard: int, replica: Node) -> None:
        await ask(replica.port, "CLUSTER", "FAILOVER")

    async def move(self, source: int, target: int, slots: range) -> None:
        (giver, _), (taker, _) = await self.roles(source), await self.roles(target)
        flags = f"--cluster-from {giver.name} --cluster-to {taker.name} --cluster-slots {len(slots)} --cluster-yes"
        await run(f"--cluster reshard 127.0.0.1:{giver.port} {flags}")

    async def rebalance(self) -> None:
        await run(f"--cluster rebalance 127.0.0.1:{self.nodes[0].port}")
