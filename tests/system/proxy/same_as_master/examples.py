"""Runs the example of each known form in each way, on every server.

Where the list names the form, Redoubt must be able to notice it: its digests differ, or the standby counts a failed command.
Everywhere else the example must make no difference.
"""

from contextlib import nullcontext

from . import steps
from .cluster import Cluster, save_digests, wait_until
from .known_forms import KNOWN_FORMS, KnownForm
from .resp import Call, pairs, words
from .steps import Step, Way


def check_examples(cluster: Cluster) -> list[str]:
    """Returns the problems. Afterwards the journal may hold a command that fails on replicas."""
    cluster.shared.call("FLUSHALL")
    cases = [(form, way) for form in KNOWN_FORMS for way in Way]
    fatal = [(form, way) for form, way in cases if form.guard and form.is_known(cluster.release, way)]
    harmless = [case for case in cases if case not in fatal]
    problems = []
    failures = [send_example(cluster, form, way, f"{number}:") for number, (form, way) in enumerate(harmless)]
    master, standby = save_digests(cluster.master), save_digests(cluster.standby)
    differing = {key[1].split(":")[0] for key in master.keys() | standby.keys() if master.get(key) != standby.get(key)}
    for number, (form, way) in enumerate(harmless):
        case, is_known = f"{form.name}, {way.value}", form.is_known(cluster.release, way)
        if failures[number]:
            problems.append(f"{case}: a command of the example fails on the standby")
        elif is_known and str(number) not in differing:
            problems.append(f"{case}: Redoubt's digests are equal after the example. If the form is mended, change known_forms.py")
        elif not is_known and str(number) in differing:
            problems.append(f"{case}: the standby differs after the example")
    for form, way in fatal:
        if not send_example(cluster, form, way, f"{way.name}:"):
            problems.append(f"{form.name}, {way.value}: the standby counts no failed command. If the form is mended, change known_forms.py")
    return problems


def send_example(cluster: Cluster, form: KnownForm, way: Way, prefix: str) -> int:
    """Returns the number of commands that failed on the standby."""
    example, failed_before = form.example, cluster.failed_commands()

    def calls(lines: list[str], copy: int) -> list[Call]:
        return [words(line.replace("@", f"{prefix}{copy}:")) for line in lines]

    copies = range(example.copies)
    with cluster.standby_stopped() if example.is_late else nullcontext():
        cluster.shared.pipeline([call for copy in copies for call in calls(example.setup, copy)])
        if example.is_late:
            wait_until("the end of the producer ids", lambda: not has_producer_ids(cluster, f"{prefix}0:a"))
        steps.send(cluster, [Step(way, calls(example.calls, copy), overdue=calls([*example.overdue], copy)) for copy in copies])
    cluster.wait_for_standby()
    return cluster.failed_commands() - failed_before


def has_producer_ids(cluster: Cluster, key: str) -> bool:
    is_stream = cluster.master.call("TYPE", key) == "stream"
    return is_stream and bool(pairs(cluster.master.call("XINFO", "STREAM", key)).get("iids-tracked"))
