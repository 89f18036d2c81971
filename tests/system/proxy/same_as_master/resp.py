"""A small RESP2 client. Strings are Latin-1, so that each character is one byte."""

import socket
from collections.abc import Sequence
from typing import Any

TIMEOUT_S = 120

Call = tuple[str, ...]


class ErrorReply(str):
    """The text of an error reply."""


def words(line: str) -> Call:
    return tuple(line.split(" "))


def pairs(reply: list[Any]) -> dict[str, Any]:
    return dict(zip(reply[::2], reply[1::2]))


class Connection:
    """A connection to a port on loopback."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.input = self.socket.makefile("rb")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, calls: Sequence[Call]) -> None:
        parts = []
        for call in calls:
            parts.append(f"*{len(call)}\r\n")
            parts.extend(f"${len(word)}\r\n{word}\r\n" for word in call)
        self.socket.sendall("".join(parts).encode("latin1"))

    def read(self) -> Any:
        line = self.input.readline().decode("latin1")
        if not line:
            raise ConnectionError("the connection was closed before a reply")
        kind, text = line[0], line[1:-2]
        if kind in "$*" and text == "-1":
            return None
        if kind == "$":
            return self.input.read(int(text) + 2)[:-2].decode("latin1")
        if kind == "*":
            return [self.read() for _ in range(int(text))]
        if kind == ":":
            return int(text)
        return ErrorReply(text) if kind == "-" else text

    def read_to_end(self) -> bytes:
        """Returns all bytes until the peer closes the connection."""
        rest = self.input.read()
        self.close()
        return rest

    def pipeline(self, calls: Sequence[Call]) -> list[Any]:
        """Returns the replies, including errors."""
        self.send(calls)
        return [self.read() for _ in calls]

    def call(self, *call: str) -> Any:
        """Returns the reply of a call that must succeed."""
        reply = self.pipeline([call])[0]
        if isinstance(reply, ErrorReply):
            raise RuntimeError(f"{call[0]} failed: {reply}")
        return reply

    def info(self, section: str) -> dict[str, str]:
        lines = self.call("INFO", section).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)
