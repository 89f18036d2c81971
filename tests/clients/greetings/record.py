"""Usage: record.py DIR [SERVER]

Prints what each client library sends to a stock server with its default settings. `install` puts the libraries into DIR.

Each client program takes `LIBRARY PORT [USER PASSWORD NAME]`. It connects, reads a key, and prints `connected`. Then it is idle
until its input ends, and reads the key again. A relay between the program and the server records the commands.
"""

import asyncio
import itertools
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
LOGIN = ["app", "secret", "worker"]
# The slowest timers are those of Jedis's pool: a check every 30 s, and an eviction after 60 s.
IDLE_SECONDS = 100
# The relay withholds commands until the client has been silent for this long. So it sees whether the client waits for a reply.
SILENCE_SECONDS = 0.02
# A longer gap between two commands is recorded as `(idle)`.
GAP_SECONDS = 10
HEADER = """\
# What client libraries send to {server} with their default settings. `make record-greetings` writes this file.
# `install`, go.mod and pom.xml name the versions. Each application reads a key, is idle for {idle} s, and reads it again.
# A paragraph is one connection. Equal connections stand once. A line has the commands that were sent without waiting for a reply."""


def programs(libraries: Path) -> dict[str, list[str]]:
    """Returns the command of each library's program."""
    python = [f"{libraries}/python/bin/python", "-B", f"{HERE}/client.py"]
    node = ["env", f"NODE_PATH={libraries}/node/node_modules", "node", f"{HERE}/client.cjs"]
    java = ["java", "-cp", f"{libraries}/java:{libraries}/java/*", "Client"]
    return {
        "redis-py": python,
        "ioredis": node,
        "node-redis": node,
        "go-redis": [f"{libraries}/go-redis"],
        "Jedis": java,
        "Lettuce": java,
        "Redisson": java,
        "phpredis": ["php", f"{HERE}/client.php"],
        "valkey-glide": python,
    }


def as_line(data: bytes) -> str:
    """Returns the commands of `data`, with ` | ` between them. A word with spaces stands in double quotes."""
    commands = []
    lines = iter(data.decode().removesuffix("\r\n").split("\r\n"))
    for header in lines:
        words = list(itertools.islice(lines, 2 * int(header.removeprefix("*"))))[1::2]
        assert all(re.fullmatch(r'[^"|\n]+', word) for word in words), words
        commands.append(" ".join(f'"{word}"' if " " in word else word for word in words))
    return " | ".join(commands)


async def read(stream: asyncio.StreamReader) -> bytes:
    """Returns the next bytes, or none at the end. Some libraries end a connection with a reset."""
    try:
        return await stream.read(65536)
    except ConnectionResetError:
        return b""


class Relay:
    """Passes connections on to the server, and records the lines of each."""

    def __init__(self, server_socket: str) -> None:
        self.server_socket = server_socket
        self.connections: list[list[str]] = []

    async def serve(self, client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        lines: list[str] = []
        self.connections.append(lines)
        server, to_server = await asyncio.open_unix_connection(self.server_socket)

        async def pass_replies() -> None:
            while data := await read(server):
                to_client.write(data)

        replies = asyncio.create_task(pass_replies())
        last = time.monotonic()
        while data := await read(client):
            if time.monotonic() - last > GAP_SECONDS:
                lines.append("(idle)")
            try:
                while more := await asyncio.wait_for(read(client), SILENCE_SECONDS):
                    data += more
            except asyncio.TimeoutError:
                pass
            lines.append(as_line(data))
            to_server.write(data)
            last = time.monotonic()
        replies.cancel()
        to_server.close()
        to_client.close()


async def record(command: list[str], login: list[str], server_socket: str, starting: asyncio.Lock) -> list[list[str]]:
    """Runs one program, and returns its distinct connections."""
    relay = Relay(server_socket)
    async with await asyncio.start_server(relay.serve, "127.0.0.1", 0) as listener:
        port = str(listener.sockets[0].getsockname()[1])
        # The programs start one at a time, because a busy machine would exceed their default timeouts.
        async with starting:
            program = await asyncio.create_subprocess_exec(
                *command, port, *login, stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
            assert program.stdin and program.stdout
            assert await program.stdout.readline() == b"connected\n", command
        await asyncio.sleep(IDLE_SECONDS)
        program.stdin.close()
        assert await program.wait() == 0, command
    return [list(lines) for lines in dict.fromkeys(map(tuple, relay.connections))]


async def record_all(libraries: Path, server_socket: str) -> None:
    failures: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, failure: failures.append(failure))
    starting = asyncio.Lock()
    recordings = {
        f"{library}, {'with a login and a name' if login else 'anonymous'}": asyncio.create_task(
            record([*command, library], login, server_socket, starting)
        )
        for library, command in programs(libraries).items()
        for login in ([], LOGIN)
    }
    for title, recording in recordings.items():
        for lines in await recording:
            print("", f"[{title}]", *lines, sep="\n")
    assert not failures, failures


def main(libraries: str, program: str = "redis-server") -> None:
    version = subprocess.check_output([program, "--version"], text=True).split(" sha=")[0].replace("server v=", "")
    print(HEADER.format(server=version, idle=IDLE_SECONDS))
    with tempfile.TemporaryDirectory() as directory:
        path = os.path.join(directory, "socket")
        user = ["--user", LOGIN[0], "on", f">{LOGIN[1]}", "~*", "&*", "+@all"]
        options = ["--port", "0", "--unixsocket", path, "--dir", directory, "--save", "", *user]
        with subprocess.Popen([program, *options], stdout=subprocess.DEVNULL) as server, socket.socket(socket.AF_UNIX) as probe:
            try:
                while probe.connect_ex(path) != 0:
                    assert server.poll() is None, "the server has ended"
                    time.sleep(0.01)
                asyncio.run(record_all(Path(libraries).resolve(), path))
            finally:
                server.terminate()


if __name__ == "__main__":
    main(*sys.argv[1:])
