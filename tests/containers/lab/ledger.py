"""Writes numbers to a set, and checks afterwards that the set has every acknowledged one.

    ledger.py write FILE ADDRESSES          writes 20 numbers a second, and reconnects after an error
    ledger.py reconnect FILE ADDRESSES      the same with a new connection for each write, as PHP does
    ledger.py check FILE ADDRESSES          fails if an acknowledged number is missing
    ledger.py pause FILE SINCE SECONDS      fails if no write was acknowledged for that long

ADDRESSES is HOST:PORT,... and SINCE is a Unix time. FILE gets a line for each write. The file `password` has the password, if it exists.
"""

import itertools
import socket
import sys
import time
from pathlib import Path


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        try:
            self.file = socket.create_connection((host, int(port)), 3).makefile("rwb")
        except TimeoutError:
            raise OSError("no host has accepted the connection") from None
        if Path("password").exists():
            self.ask("AUTH", Path("password").read_text().strip())

    def ask(self, *words: str) -> list[bytes]:
        parts = [f"*{len(words)}", *(f"${len(word)}\r\n{word}" for word in words), ""]
        self.file.write("\r\n".join(parts).encode())
        self.file.flush()
        return self.read()

    def read(self) -> list[bytes]:
        line = self.file.readline().strip()
        if line[:1] in (b"", b"-"):
            raise OSError(line.decode() or "closed")
        if line.startswith(b"*"):
            return [self.read()[0] for _ in range(int(line[1:]))]
        return [self.file.readline().strip() if line.startswith(b"$") else line]


def write(path: str, addresses: list[str], reconnects: bool) -> None:
    connection, turns = None, itertools.cycle(addresses)
    with open(path, "a", buffering=1) as ledger:
        for number in itertools.count():
            try:
                connection = connection or Connection(next(turns))
                connection.ask("SADD", path, str(number))
                print(time.time(), "ok", number, file=ledger)
            except OSError as error:
                print(time.time(), "error", error, file=ledger)
                connection = None
            connection = None if reconnects else connection
            time.sleep(0.05)


def acknowledged(path: str) -> list[tuple[float, int]]:
    rows = [line.split() for line in Path(path).read_text().split("\n")[:-1]]
    return [(float(row[0]), int(row[2])) for row in rows if row[1] == "ok"]


def check(path: str, addresses: list[str]) -> bool:
    wanted = {number for _, number in acknowledged(path)}
    lost = wanted - {int(number) for number in Connection(addresses[0]).ask("SMEMBERS", path)}
    print(f"{len(lost)} of {len(wanted)} acknowledged writes are lost")
    return bool(wanted) and not lost


def pause(path: str, since: float, limit: float) -> bool:
    times = [since, *(at for at, _ in acknowledged(path) if at > since), time.time()]
    longest = max(after - before for before, after in zip(times, times[1:]))
    errors = [line for line in Path(path).read_text().splitlines() if " error " in line and float(line.split()[0]) > since]
    print(*errors[-20:], f"the longest pause was {longest:.1f} s", sep="\n")
    return longest < limit


if __name__ == "__main__":
    mode, path, argument, *rest = sys.argv[1:]
    if mode == "pause":
        sys.exit(not pause(path, float(argument), float(rest[0])))
    if mode == "check":
        sys.exit(not check(path, argument.split(",")))
    write(path, argument.split(","), mode == "reconnect")
