"""Reads the journal of the node at HOST:PORT with stubs that protoc generates.

`from` is a keyword in Python, so requests take `start` as well. The journal must have a base, and several entries after it.
"""

import sys
from pathlib import Path

import grpc

sys.path.append(str(Path(__file__).resolve().parents[2] / "proto"))
messages, services = grpc.protos_and_services("redoubt/v1/journal.proto")
journal = services.JournalStub(grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]))
base = journal.Describe(messages.DescribeRequest(journal="default")).description.base


def entries(**where):
    """The offset of each entry, up to the tail."""
    events = list(journal.Tail(messages.TailRequest(journal="default", **where)))
    assert not events[-1].HasField("refused"), events[-1]
    return [event.entry.entry.start for event in events if event.HasField("entry")]


def rdb(**where):
    name = messages.BaseName(at=base.at, checksum=base.checksum)
    events = journal.GetBase(messages.GetBaseRequest(journal="default", name=name, **where))
    return b"".join(event.chunk.bytes for event in events)


first, *_, last = entries(**{"from": base.at})
assert entries(start=last)[0] == last
assert entries(**{"from": last})[0] == last
assert entries(start=first, **{"from": last})[0] == first
print("Tail")

whole = rdb()
assert whole.startswith(b"REDIS") and len(whole) == base.bytes, whole
assert rdb(start=5) == rdb(**{"from": 5}) == whole[5:]
# `start` wins also when it is 0.
assert rdb(start=0, **{"from": 5}) == whole
print("GetBase")
