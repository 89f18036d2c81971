"""Sends a paced load through one client library, and records what an application would notice.

A *worker* is a program that holds the library's cluster client. The client has its default settings, except that it reads from replicas.
The worker's arguments are the library's name and the ports of all nodes. It runs each line of its input at once, without waiting for
earlier lines, and exits at the end of its input:

    write KEY N          SADD
    read KEY N           SISMEMBER
    subscribe CHANNEL N  SSUBSCRIBE (only ioredis)
    message CHANNEL N    SPUBLISH, and wait until the subscriber has the message (only ioredis)

It answers `KEY ok`, `KEY stale` if a read misses the member, or the key and the library's error.
"""

import asyncio
import itertools
import os
import random
import re
import sys
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from redis.crc import key_slot

SOURCES = Path(__file__).parent
# The Python environment is one of the directories that the Makefile installs side by side.
INSTALLED = Path(sys.prefix).parent
ENVIRONMENT = os.environ | {"NODE_PATH": f"{INSTALLED}/node/node_modules", "CLASSPATH": f"{INSTALLED}/java/*"}
NODE = ["node", f"{SOURCES}/worker.cjs"]
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", f"{SOURCES.parent}/java/Rolling.java"]
WORKERS = {
    "redis-py": [sys.executable, "-B", f"{SOURCES}/worker_redis_py.py"],
    "ioredis": NODE,
    "node-redis-4": NODE,
    "node-redis-5": NODE,
    "go-redis": [f"{INSTALLED}/go/rolling"],
    "Jedis": JAVA,
    "Lettuce": JAVA,
}
# The first and the last slot of each shard. Moves and rebalances take slots from the ends of a range.
KEY_SLOTS = [0, 5460, 5461, 10921, 10922, 16383]
CHANNEL_SLOTS = [slot + offset for slot in (0, 5361, 5461, 10822, 10922, 16284) for offset in (0, 50, 99)]


async def pause() -> None:
    """With equal pauses, a library that takes turns among nodes could send every try of one key to the same node."""
    await asyncio.sleep(random.uniform(0.1, 0.3))


def name_in_slot(slot: int, suffix: str) -> str:
    tag = next(tag for tag in itertools.count() if key_slot(b"%d" % tag) == slot)
    return f"{{{tag}}}{suffix}"


@dataclass
class Record:
    """The results of one library on one system. `stalls` and `failures` are indexed by operation and kind of step."""

    # The longest time from an operation's first try until it succeeded, in seconds.
    stalls: defaultdict[tuple[str, str], float] = field(default_factory=lambda: defaultdict(float))
    # The keys or channels that got an error. Each counts once in a step, however long the step takes.
    failures: Counter[tuple[str, str]] = field(default_factory=Counter)
    errors: Counter[str] = field(default_factory=Counter)
    # The operations that still did not succeed long after a step.
    hangs: list[str] = field(default_factory=list)
    writes: int = 0
    lost_writes: int = 0
    stale_reads: int = 0
    # The percentage of reads that the replicas' servers ran, before the first step and after the last.
    replica_percentages: list[int] = field(default_factory=list)


@dataclass
class Lane:
    """A key or channel. It has one operation in flight at most, and repeats that operation until it succeeds."""

    name: str
    operations: list[str]
    # The round N writes the member N, and reads it back.
    rounds: int = 0
    written: int = 0
    # The unfinished operation, and the time of its first try.
    pending: tuple[str, float] | None = None
    is_hung: bool = False
    # The operations that have failed in this step.
    failed: set[str] = field(default_factory=set)
    outcomes: asyncio.Queue[str] = field(default_factory=asyncio.Queue)


class Load:
    def __init__(self, library: str, worker: asyncio.subprocess.Process) -> None:
        self.library, self.worker, self.record = library, worker, Record()
        self.keys = [Lane(name_in_slot(slot, library), ["write", "read"]) for slot in KEY_SLOTS]
        channel_slots = CHANNEL_SLOTS if library == "ioredis" else []
        self.channels = [Lane(name_in_slot(slot, "channel"), ["message"]) for slot in channel_slots]
        self.lanes = self.keys + self.channels
        self.step, self.step_began = "start", time.monotonic()
        # While this is clear, no lane begins a round.
        self.running = asyncio.Event()
        self.running.set()
        self.tasks = [asyncio.create_task(job) for job in (self.receive(), *map(self.run, self.lanes))]

    @staticmethod
    async def start(library: str, ports: list[int]) -> "Load":
        pipe, command = asyncio.subprocess.PIPE, [*WORKERS[library], library, *map(str, ports)]
        return Load(library, await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=ENVIRONMENT))

    async def stop(self) -> None:
        for task in self.tasks:
            task.cancel()
        if self.worker.returncode is None:
            self.worker.kill()
        await self.worker.wait()

    async def receive(self) -> None:
        assert self.worker.stdout
        lanes = {lane.name: lane for lane in self.lanes}
        async for line in self.worker.stdout:
            name, _, outcome = line.decode().strip().partition(" ")
            if name in lanes:
                lanes[name].outcomes.put_nowait(outcome)
        self.record.errors["the worker has ended"] += 1

    async def run(self, lane: Lane) -> None:
        if lane in self.channels:
            await self.perform(lane, "subscribe")
        while await self.running.wait():
            for operation in lane.operations:
                await self.perform(lane, operation)
            lane.rounds += 1
            lane.is_hung = False
            await pause()

    async def perform(self, lane: Lane, operation: str) -> None:
        assert self.worker.stdin
        lane.pending = (operation, time.monotonic())
        while True:
            self.worker.stdin.write(f"{operation} {lane.name} {lane.rounds}\n".encode())
            outcome = await lane.outcomes.get()
            if outcome in ("ok", "stale"):
                break
            self.record.failures[operation, self.step] += operation not in lane.failed
            lane.failed.add(operation)
            self.record.errors[f"{operation}: {re.sub(r'[0-9][0-9.:]*', '#', outcome)[:100]}"] += 1
            await pause()
        self.record_stall(lane)
        lane.pending = None
        lane.written += operation == "write"
        self.record.stale_reads += outcome == "stale"

    def record_stall(self, lane: Lane) -> None:
        if lane.pending:
            operation, began = lane.pending
            stall = time.monotonic() - max(began, self.step_began)
            self.record.stalls[operation, self.step] = max(self.record.stalls[operation, self.step], stall)

    def begin_step(self, step: str) -> None:
        self.step, self.step_began = step, time.monotonic()
        for lane in self.lanes:
            lane.failed.clear()

    async def recover(self, seconds_max: float) -> None:
        """Waits until every lane has completed a round that began after this call. A lane that hangs gets this time only once."""
        goals, deadline = [(lane, lane.rounds + 2) for lane in self.lanes], time.monotonic() + seconds_max
        while (late := [lane for lane, goal in goals if lane.rounds < goal and not lane.is_hung]) and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        for lane in self.lanes:
            self.record_stall(lane)
        for lane in late:
            lane.is_hung = True
        if late:
            operations = Counter(lane.pending[0] if lane.pending else "slow round" for lane in late)
            self.record.hangs.append(f"{dict(operations)} after a {self.step}")

    async def finish_rounds(self) -> None:
        """Waits a second at most until no operation is in flight."""
        deadline = time.monotonic() + 1
        while any(lane.pending and not lane.is_hung for lane in self.lanes) and time.monotonic() < deadline:
            await asyncio.sleep(0.01)
