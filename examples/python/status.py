"""Prints each node's status, and the warnings of nodes, cells and replays. See ../README.md."""

import sys
from typing import Any

import grpc

# This import also puts the schema on the search path.
from follow import connect

messages, services = grpc.protos_and_services("redoubt/v1/reports.proto")


def print_warning(source: str, warning: Any) -> None:
    # A later version may add topics.
    known = warning.topic in messages.WarningTopic.values()
    topic = messages.WarningTopic.Name(warning.topic) if known else warning.topic
    print(f"{source}: {topic}: {warning.cause}")
    print(f"  remedy: {warning.remedy}")


def print_status(response: Any) -> None:
    status, vitals = response.status, response.vitals
    node = f"node {status.identity.name}"
    print(f"{node}: {messages.NodeRole.Name(response.role)}, tail {status.description.position.tail}, {vitals.commits} commits")
    for warning in vitals.warnings:
        print_warning(node, warning)
    # Cells report only to the leader. A deposed leader gets no confirmation from a quorum.
    if response.role != messages.NODE_ROLE_LEADER or not status.description.confirmed:
        return
    for report in status.cells:
        cell, details = f"cell {report.cell.name}", vitals.cells[report.cell.holder]
        print(f"{cell}: {messages.ServerCondition.Name(details.server)}, offset {report.cell.offset}")
        for warning in details.warnings:
            print_warning(cell, warning)
    for each in vitals.replay_warnings:
        print_warning(f"replay {each.replay}", each.warning)
    if vitals.HasField("compaction_obstacle"):
        print_warning("compaction", vitals.compaction_obstacle)


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit("usage: status.py HOST:PORT,... JOURNAL")
    endpoints, journal = sys.argv[1:]
    for endpoint in endpoints.split(","):
        try:
            with connect(endpoint) as channel:
                response = services.ReportsStub(channel).GetStatus(messages.GetStatusRequest(journal=journal), timeout=5)
        except grpc.RpcError as error:
            print(f"{endpoint}: {error.details()}", file=sys.stderr)
            continue
        if response.HasField("closed"):
            print(f"{endpoint}: {response.closed_reason}", file=sys.stderr)
        else:
            print_status(response)


if __name__ == "__main__":
    main()
