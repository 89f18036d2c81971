"""Connects the new devices wan1 and wan2, and delays each packet by the given seconds. Some kernels lack netem, which would do that."""

import contextlib
import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF = 0x400454CA
TUNSETOFFLOAD = 0x400454D0
TUN_WITH_OFFLOAD_HEADER = 0x5001
# The kernel passes up to 64 KiB of TCP segments at once, as it does to a network card. This program then does not limit the bandwidth.
CHECKSUMS_AND_SEGMENTS = 0x3
READ_BYTES = 65600


def device(name: bytes) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name, TUN_WITH_OFFLOAD_HEADER))
    fcntl.ioctl(descriptor, TUNSETOFFLOAD, CHECKSUMS_AND_SEGMENTS)
    return descriptor


delay = float(sys.argv[1])
first, second = device(b"wan1"), device(b"wan2")
print("ready", flush=True)
packets: deque[tuple[float, int, bytes]] = deque()
while True:
    timeout = max(0.0, packets[0][0] - time.monotonic()) if packets else None
    for source in select.select([first, second], [], [], timeout)[0]:
        packets.append((time.monotonic() + delay, first + second - source, os.read(source, READ_BYTES)))
    while packets and packets[0][0] <= time.monotonic():
        _, target, packet = packets.popleft()
        # A device that is down loses the packet.
        with contextlib.suppress(OSError):
            os.write(target, packet)
