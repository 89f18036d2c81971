"""Prints the results of both systems, and decides whether a library does worse on Redoubt.

Whatever the stock cluster does, Redoubt must lose no write, answer no stale read, and let no operation hang. A deaf subscriber is a
hung `message`. Stalls and failures are compared for each operation and kind of step, so a read that waits for a stopped replica
on both systems excuses no stalled write.
"""

from collections.abc import Iterator

from administrator import DOWN_SECONDS
from load import CHANNEL_SLOTS, KEY_SLOTS, Record

RESTART, HANDOVER, MOVE = STEPS = "restart", "handover", "move"
# The number of keys or channels of each operation. Each may fail once more than on stock: its command can be in flight when a connection closes.
LANES = {"write": len(KEY_SLOTS), "read": len(KEY_SLOTS), "message": len(CHANNEL_SLOTS)}


def stall_max(stock: Record, operation: str, step: str) -> float:
    """The factor allows for random and exponential backoffs, and the constant for a busy machine."""
    # Luck decides whether a read is in flight when its replica stops. Lettuce then waits until it has connected again.
    unlucky = 2 * DOWN_SECONDS if (operation, step) == ("read", RESTART) else 0
    return 1.5 * max(stock.stalls[operation, step], unlucky) + 2


def problems(ours: Record, stock: Record) -> Iterator[str]:
    if ours.lost_writes or ours.stale_reads:
        yield f"{ours.lost_writes} lost writes and {ours.stale_reads} stale reads"
    yield from (f"hangs: {hang}" for hang in ours.hangs)
    before, after = ours.replica_percentages
    # After a handover, luck decides whether node-redis sends READONLY to the former master. Half of its reads depend on that.
    if not before or after < stock.replica_percentages[1] - 50:
        yield f"{before}% of the reads reach replicas before the steps, and {after}% afterwards"
    for operation in LANES:
        for step in STEPS:
            at = operation, step
            if ours.stalls[at] > stall_max(stock, operation, step):
                yield f"a {operation} stalls for {ours.stalls[at]:.1f} s at a {step}, and for {stock.stalls[at]:.1f} s on stock"
            if ours.failures[at] > stock.failures[at] + LANES[operation]:
                yield f"the {operation}s of {ours.failures[at]} keys or channels fail at a {step}, and of {stock.failures[at]} on stock"


def print_table(rows: list[list[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*rows)]
    for row in rows:
        print("  ".join(text.ljust(width) for text, width in zip(row, widths)).rstrip())
    print()


def print_results(ours: dict[str, Record], stock: dict[str, Record]) -> None:
    def stall(record: Record, at: tuple[str, str]) -> str:
        return f"{record.stalls[at]:.1f}" + (f" ({record.failures[at]})" if record.failures[at] else "")

    def totals(record: Record) -> list[object]:
        return [record.writes, record.lost_writes, record.stale_reads, len(record.hangs), *record.replica_percentages]

    print("Redoubt / stock. The longest stall in seconds (and the keys or channels with errors, summed over the steps):")
    print_table(
        [["", "", *STEPS]]
        + [
            [library, operation, *(f"{stall(ours[library], (operation, step))} / {stall(stock[library], (operation, step))}" for step in STEPS)]
            for library in ours
            for operation in LANES
            if ours[library].stalls[operation, "start"]
        ]
    )
    print_table(
        [["", "writes", "lost", "stale reads", "hangs", "% of reads at replicas before", "and after"]]
        + [[library, *(f"{a} / {b}" for a, b in zip(totals(ours[library]), totals(stock[library])))] for library in ours]
    )
    for system, records in ("Redoubt", ours), ("stock", stock):
        for library, record in records.items():
            for text in [f"{count} x {error}" for error, count in record.errors.most_common()] + record.hangs:
                print(f"{system}, {library}: {text}")
