"""Reads keys with ordinary commands, and compares them. It ignores nothing that Redoubt's digest covers."""

import json
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .cluster import Key, Release
from .resp import Connection, pairs

READ_STATE = (Path(__file__).parent / "state.lua").read_text()
DATABASES = (0, 1)
HLL_HEADER_BYTES, HLL_REGISTERS = 16, 16384

# The JSON from state.lua for each key that exists.
Dataset = dict[Key, str]


@dataclass(frozen=True)
class Ignored:
    """The state of consumer groups that a server does not replicate, as docs/run/unreplicated-writes.md lists it."""

    release: Release
    # Whether a client has used ENTRIESREAD or ENTRIESADDED. A replica of Redis 8 cuts a count that exceeds the number of added entries.
    has_set_counts: bool

    def ignores_entries_read(self) -> bool:
        cuts_counts = self.release.product == "redis" and self.release.version >= (8,)
        return self.release.version < (7, 4) or (cuts_counts and self.has_set_counts)


def read_dataset(server: Connection, names: Sequence[str]) -> Dataset:
    dataset = {}
    for db in DATABASES:
        states = server.call("EVAL_RO", READ_STATE, "0", str(db), *names)
        dataset.update({(db, name): state for name, state in zip(names, states) if state})
    return dataset


def read_functions(server: Connection) -> list[str]:
    return sorted(pairs(library)["library_code"] for library in server.call("FUNCTION", "LIST", "WITHCODE"))


def parse(state: str | None) -> tuple[str, str, Any]:
    """Returns a key's type, expiry time and value."""
    kind, expiry, value = json.loads(state) if state else ("none", "-2", None)
    return kind, expiry, value


def difference(master: str | None, other: str | None, ignored: Ignored, was_loaded: bool = False) -> str | None:
    """Describes how two states of a key differ. `was_loaded` says that the other server has loaded an RDB as a master."""
    if master == other:
        return None
    expected, found = (meaning(state, ignored) for state in (master, other))
    if was_loaded and expected["type"] == "hash":
        # Such a server has dropped the overdue fields, and a hash that has no others.
        del expected["length"]
        found.pop("length", None)
        if other is None and not expected["value"]:
            return None
    for aspect in [*expected, *found]:
        one, another = ascii(expected.get(aspect)), ascii(found.get(aspect))
        if one != another:
            start = max(0, len(os.path.commonprefix([one, another])) - 40)
            return f"{aspect}: {one[start : start + 120]} at the master, but {another[start : start + 120]}"
    return None


def meaning(state: str | None, ignored: Ignored) -> dict[str, Any]:
    kind, expiry, value = parse(state)
    aspects = {"type": kind, "expiry time": expiry}
    if kind == "stream":
        return aspects | stream_aspects(pairs(value), ignored)
    if kind == "hash":
        return aspects | {"value": value[0], "length": value[1]}
    if kind == "string" and (registers := hll_registers(value.encode("latin1"))):
        return aspects | {"registers": registers}
    return aspects | {"value": value}


def stream_aspects(stream: dict[str, Any], ignored: Ignored) -> dict[str, Any]:
    groups = stream.pop("groups")
    # These fields describe the encoding and the producer ids.
    aspects = {name: value for name, value in stream.items() if not name.startswith(("radix-", "iids-", "pids-"))}
    for group in map(pairs, groups):
        if ignored.ignores_entries_read():
            del group["entries-read"], group["lag"]
        consumers = [consumer for consumer in map(pairs, group["consumers"]) if consumer["pending"]]
        group["consumers"] = [(consumer["name"], [entry[0] for entry in consumer["pending"]]) for consumer in consumers]
        aspects |= {f"{name} of the group {group['name']}": value for name, value in group.items()}
    return aspects


def hll_registers(value: bytes) -> list[int] | None:
    """Returns the registers if the string is a whole HyperLogLog, in the dense or the sparse encoding."""
    header, body = value[:HLL_HEADER_BYTES], value[HLL_HEADER_BYTES:]
    if header.startswith(b"HYLL\0") and len(body) == HLL_REGISTERS * 6 // 8:
        bits = int.from_bytes(body, "little")
        return [bits >> (6 * register) & 63 for register in range(HLL_REGISTERS)]
    if not header.startswith(b"HYLL\1"):
        return None
    registers: list[int] = []
    opcodes = iter(body)
    for opcode in opcodes:
        if opcode & 0x80:
            registers += [(opcode >> 2 & 31) + 1] * ((opcode & 3) + 1)
        elif opcode & 0x40:
            registers += [0] * (((opcode & 63) << 8 | next(opcodes, 0)) + 1)
        else:
            registers += [0] * (opcode + 1)
    return registers if len(registers) == HLL_REGISTERS else None
