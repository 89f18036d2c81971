"""redis-py's Sentinel client. tests/system/failover/sentinel/libraries.rs describes the arguments and the lines."""

import os
import sys
import time

from redis.exceptions import RedisError
from redis.sentinel import MasterNotFoundError, Sentinel

KEY = f"sentinel:{os.getpid()}"
addresses = [address.split(":") for address in sys.argv[1:3]]
sentinel = Sentinel([(host, int(port)) for host, port in addresses], socket_timeout=5)
master = sentinel.master_for("mymaster", socket_timeout=20, decode_responses=True)
replica = sentinel.slave_for("mymaster", socket_timeout=20, decode_responses=True)
last = 0


def write(host: str) -> bool:
    global last
    value = master.incr(KEY)
    assert value > last, f"{value} after {last}"
    last = value
    return sentinel.discover_master("mymaster")[0] == host


def read() -> bool:
    if replica.execute_command("ROLE")[0] == "slave":
        return replica.get(KEY) == str(last)
    # Without a replica the pool has fallen back to the master, and it keeps that connection.
    replica.connection_pool.disconnect()
    return False


def is_down() -> bool:
    try:
        sentinel.discover_master("mymaster")
    except MasterNotFoundError:
        return True
    return False


def until(check, *args: str) -> None:
    deadline = time.monotonic() + 45
    while True:
        try:
            if check(*args):
                return
            why = "it is false"
        except RedisError as error:
            why = repr(error)
        assert time.monotonic() < deadline, f"{check.__name__}: {why}"
        time.sleep(0.05)


for line in sys.stdin:
    host, *wants_replica = line.split()
    if host == "down":
        until(is_down)
    else:
        until(write, host)
    if wants_replica:
        until(read)
    print("ok", flush=True)
