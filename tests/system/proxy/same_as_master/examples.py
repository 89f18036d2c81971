"""Runs the example of each known form.

Without the proxy, it must show its symptom on the listed servers, and none on the others. Through the proxy, it must show none in any way.
The first check uses a stock pair of servers, because a cluster would repair the difference by itself.
"""

from contextlib import nullcontext

from . import steps
from .cluster import Cluster, Pair, StockPair, save_digests, wait_until
from .compare import Ignored, difference, read_dataset
from .known_forms import KNOWN_FORMS, Example, Symptom
from .resp import Call, pairs, words
from .steps import Step, Way


def check_examples(cluster: Cluster) -> list[str]:
    """Returns the problems."""
    stock, problems = StockPair(), []
    for form in KNOWN_FORMS:
        found = run_example(stock, form.example, Way.SCRIPT)
        if save_digests(stock.master) != save_digests(stock.standby):
            found.append(Symptom.DIGEST)
        is_listed = any(stock.release in servers for servers in form.servers)
        if form.symptom not in found if is_listed else found:
            problems.append(f"{form.name}: without the proxy, {describe(found)}. Correct the form's servers in known_forms.py")
        for way in Way:
            if found := run_example(cluster, form.example, way):
                problems.append(f"{form.name}, {way.value}: {describe(found)}")
    return problems


def describe(symptoms: list[Symptom]) -> str:
    return (" and ".join(symptom.value for symptom in symptoms) or "nothing differs") + " on the replica"


def run_example(pair: Pair, example: Example, way: Way) -> list[Symptom]:
    def calls(lines: list[str], copy: int) -> list[Call]:
        return [words(line.replace("@", f"{copy}:")) for line in lines]

    copies, failed_before = range(example.copies), pair.failed_commands()
    pair.shared.call("FLUSHALL")
    with pair.standby_stopped() if example.is_late else nullcontext():
        pair.shared.pipeline([call for copy in copies for call in calls(example.setup, copy)])
        if example.is_late:
            wait_until("the end of the producer ids", lambda: not has_producer_ids(pair, "0:a"))
        steps.send(pair, [Step(way, calls(example.calls, copy), overdue=calls([*example.overdue], copy)) for copy in copies])
    return [Symptom.STATE] * has_other_values(pair) + [Symptom.FAILURE] * (pair.failed_commands() > failed_before)


def has_other_values(pair: Pair) -> bool:
    pair.wait_for_standby()
    names = sorted({name for server in (pair.master, pair.standby) for name in server.call("KEYS", "*")})
    master = read_dataset(pair.master, names)
    # The master deletes the overdue fields that are read.
    pair.wait_for_standby()
    standby, ignored = read_dataset(pair.standby, names), Ignored(pair.release, has_set_counts=False)
    return any(difference(master.get(key), standby.get(key), ignored) for key in master.keys() | standby.keys())


def has_producer_ids(pair: Pair, key: str) -> bool:
    is_stream = pair.master.call("TYPE", key) == "stream"
    return is_stream and bool(pairs(pair.master.call("XINFO", "STREAM", key)).get("iids-tracked"))
