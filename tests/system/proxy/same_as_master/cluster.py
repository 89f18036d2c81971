"""Reaches a cluster of two cells, or a stock master and its replica. same_as_master.rs starts and ends all processes."""

import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .resp import TIMEOUT_S, Connection, ErrorReply

SERVER_ARGS = (
    # The standby counts a failed command and goes on, so that the test can name the command.
    "--propagation-error-behavior ignore",
    # A blocked command notices its timeout sooner.
    "--hz 100",
    # No argument can make a huge string.
    "--proto-max-bulk-len 1mb",
)

CRASH_LINE = re.compile(r"==>|Guru Meditation|crashed by signal|argv\[")

# A database and a name.
Key = tuple[int, str]


class RedoubtFailed(Exception):
    """A command failed on the standby, or `redoubt` failed. The cluster is of no further use."""


@dataclass(frozen=True)
class Release:
    product: str
    version: tuple[int, ...]

    def __str__(self) -> str:
        return f"{self.product} {'.'.join(map(str, self.version))}"


def ask(*request: str) -> Any:
    print(json.dumps(request), flush=True)
    return json.loads(sys.stdin.readline())


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited in vain for {what}")
        time.sleep(0.002)


def read_digests(rdb: Path) -> dict[Key, str]:
    """Returns the digest by which Redoubt compares each key."""
    return {(db, name): digest for db, name, digest in ask("digests", str(rdb))}


def save_digests(server: Connection) -> dict[Key, str]:
    def has_saved() -> bool:
        reply = server.pipeline([("SAVE",)])[0]
        if isinstance(reply, ErrorReply) and "already in progress" not in reply:
            raise RuntimeError(f"SAVE failed: {reply}")
        return bool(reply == "OK")

    wait_until("the end of a client's BGSAVE", has_saved)
    return read_digests(Path(server.call("CONFIG", "GET", "dir")[1]) / "dump.rdb")


class Pair:
    """A master and its replica. Clients connect to `client_port`."""

    def __init__(self, master: Connection, standby: Connection, client_port: int) -> None:
        self.master, self.standby, self.client_port = master, standby, client_port
        # The proxy has separate code for clients that share a connection to the server, and for those that don't.
        self.shared, self.dedicated = Connection(client_port), Connection(client_port)
        self.dedicated.call("CLIENT", "ID")
        info = master.info("server")
        product = "valkey" if "valkey_version" in info else "redis"
        self.release = Release(product, tuple(map(int, info[f"{product}_version"].split("."))))
        # A key or field then stays overdue until a command finds it. On a real server, that state lasts only for a moment.
        master.call("DEBUG", "SET-ACTIVE-EXPIRE", "0")

    def wait_for_standby(self) -> None:
        offset = int(self.master.info("replication")["master_repl_offset"])

        def has_arrived() -> bool:
            info = self.standby.info("replication")
            return info["master_link_status"] == "up" and int(info["slave_repl_offset"]) >= offset

        wait_until("the standby", has_arrived)

    def failed_commands(self) -> int:
        return int(self.standby.info("stats")["unexpected_error_replies"])

    @contextmanager
    def standby_stopped(self) -> Iterator[None]:
        self.wait_for_standby()
        pid = int(self.standby.info("server")["process_id"])
        os.kill(pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)


class StockPair(Pair):
    """Two new servers without Redoubt."""

    def __init__(self) -> None:
        args = [*" ".join(SERVER_ARGS).split(), "--repl-diskless-sync-delay", "0"]
        master = ask("server", "stock master", *args)
        replica = ask("server", "stock replica", *args, "--replicaof", "127.0.0.1", str(master))
        super().__init__(Connection(master), Connection(replica), master)
        self.wait_for_standby()


class Cluster(Pair):
    """A new, empty cluster. It replaces the previous one."""

    def __init__(self, program: str, directory: Path) -> None:
        self.program, self.directory = program, directory
        components = ask("cluster", *" ".join(SERVER_ARGS).split())
        servers = {cell: Connection(components[f"master-{cell}"]["port"]) for cell in (1, 2)}
        serving, other = (1, 2) if servers[1].call("ROLE")[0] == "master" else (2, 1)
        self.server_logs = [Path(components[f"master-{cell}"]["log"]) for cell in servers]
        super().__init__(servers[serving], servers[other], components[f"proxy-{serving}"]["port"])

    def log_lines(self) -> list[str]:
        return [line for log in self.server_logs for line in log.read_text(errors="replace").splitlines()]

    def check_no_command_failed(self) -> None:
        """Also reads the logs, which no repair changes."""
        failures = [line for line in self.log_lines() if "CRITICAL" in line]
        if failures or self.failed_commands():
            raise RedoubtFailed("a command failed on the standby:\n" + "\n".join(failures))

    def crash_reports(self) -> str:
        """Returns the lines in which a server that has crashed gives the reason and its last command."""
        return "".join(f"\n    {line}" for line in self.log_lines() if CRASH_LINE.search(line))

    def expire_actively(self) -> None:
        """Lets the master delete overdue keys and fields by itself for a while."""
        self.master.call("DEBUG", "SET-ACTIVE-EXPIRE", "1")
        time.sleep(0.1)
        self.master.call("DEBUG", "SET-ACTIVE-EXPIRE", "0")

    def redoubt(self, *args: str) -> None:
        result = ask("redoubt", *args)
        if result["code"] != 0:
            raise RedoubtFailed(f"redoubt {args[0]} failed: {result['output']}")

    def export(self) -> tuple[Connection, dict[Key, str]]:
        """Returns a server that has loaded a new export, and the digests of that export."""
        rdb = self.directory / "export.rdb"
        rdb.unlink(missing_ok=True)
        self.redoubt("export", str(rdb), "--redis-server", self.program)
        port = ask("server", "export", "--dir", str(self.directory), "--dbfilename", rdb.name)
        return Connection(port), read_digests(rdb)
