"""redis-py's Sentinel client over two cells: `sentinel_redis_py.py PORT PORT`, the ports that speak Sentinel's protocol.

Says `counting` when another cell is to take over, and waits for a line that this is done; twice.
"""

import sys
import time

from redis.exceptions import ConnectionError, ReadOnlyError, TimeoutError
from redis.sentinel import MasterNotFoundError, Sentinel

sentinel = Sentinel([("127.0.0.1", int(port)) for port in sys.argv[1:]], socket_timeout=5)
master = sentinel.master_for("mymaster", socket_timeout=20, decode_responses=True)


def count():
    """One more, over whichever cell the sentinels name."""
    until = time.monotonic() + 60
    while True:
        try:
            return master.incr("sentinel:redis-py")
        except (ConnectionError, MasterNotFoundError, ReadOnlyError, TimeoutError):
            if time.monotonic() > until:
                raise
            time.sleep(0.02)


def wait_for_a_replica():
    """A cell is named as a replica once it has reported that its server is fed."""
    until = time.monotonic() + 30
    while not sentinel.discover_slaves("mymaster"):
        assert time.monotonic() < until, "no replica is named"
        time.sleep(0.05)


last = 0
for _ in range(2):
    for _ in range(200):
        value = count()
        assert value > last, f"{value} after {last}"
        last = value
    before = sentinel.discover_master("mymaster")
    wait_for_a_replica()
    print("counting", flush=True)
    sys.stdin.readline()
    for _ in range(200):
        value = count()
        assert value > last, f"{value} after {last}"
        last = value
    after = sentinel.discover_master("mymaster")
    assert after != before, f"still {after}"
print("done", flush=True)
