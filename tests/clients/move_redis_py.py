"""Writes with redis-py through Sentinels. tests/system/privileged/three_hosts/from_sentinel/application.rs describes the lines."""

import sys
import threading
import time

from redis.backoff import NoBackoff
from redis.exceptions import RedisError
from redis.retry import Retry
from redis.sentinel import Sentinel

key, name, user, password = sys.argv[1:]
# The loop below repeats a failed write itself.
LIMITS = {"socket_timeout": 2, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
changed = threading.Condition()
wanted = used = None
last = before_switch = longest_pause = 0


def connect(sentinels: str):
    addresses = [(host, int(port)) for host, port in (address.split(":") for address in sentinels.split(","))]
    return Sentinel(addresses, sentinel_kwargs=LIMITS).master_for(name, username=user, password=password, **LIMITS)


def write() -> None:
    global used, last, before_switch, longest_pause
    master = acknowledged_at = None
    while True:
        with changed:
            changed.wait_for(lambda: wanted)
            if used != wanted:
                if master:
                    master.connection_pool.disconnect()
                master, used, before_switch = connect(wanted), wanted, last
        time.sleep(0.01)
        try:
            master.sadd(key, last + 1)
        except RedisError:
            continue
        with changed:
            now = time.monotonic()
            longest_pause = max(longest_pause, now - (acknowledged_at or now))
            acknowledged_at, last = now, last + 1
            changed.notify_all()


threading.Thread(target=write, daemon=True).start()
for line in sys.stdin:
    with changed:
        wanted, goal = line.strip(), last + 20
        changed.notify_all()
        changed.wait_for(lambda: used == wanted and last >= goal)
        print(before_switch, last, round(longest_pause * 1000), flush=True)
