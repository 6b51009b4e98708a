"""A job that tries port 8000 of its host until SIGUSR1; it fails if it ever got through."""

import signal
import socket
import struct
import sys
import time
from pathlib import Path

routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
gateway = next(int(route[2], 16) for route in routes if route[1] == "00000000")
addresses = (socket.inet_ntoa(struct.pack("<I", gateway)), "10.0.2.15")
reached = set()
signal.signal(signal.SIGUSR1, lambda *_: sys.exit(f"reached {reached}" if reached else 0))
print("knocking", flush=True)
for _ in range(10_000):
    for address in addresses:
        with socket.socket() as knock:
            knock.settimeout(0.5)
            if knock.connect_ex((address, 8000)) == 0:
                reached.add(address)
    time.sleep(0.2)
sys.exit("nobody ended this job")
