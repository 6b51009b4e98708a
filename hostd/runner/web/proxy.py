"""A web server that the user's function starts: bytes go to its port and back, untouched."""

import asyncio
import os
import time
from socket import create_connection

from hostd.runner.web import SOCKET, http1

POLL_S = 0.02


class OwnServer:
    """Passes requests on to a port of this container."""

    def __init__(self, function, port, startup_timeout_s):
        function()
        self._port = port
        deadline = time.monotonic() + startup_timeout_s
        # Of a clustered server only rank 0 gets requests.
        while "HOSTD_GANG_ID" not in os.environ or os.environ["NODE_RANK"] == "0":
            try:
                create_connection(("127.0.0.1", port), POLL_S * 10).close()
                return
            except OSError:
                if time.monotonic() > deadline:
                    raise TimeoutError(
                        "nothing listens on port %d after %g s: the function must start a server "
                        "that listens on 0.0.0.0:%d, and return; startup_timeout= gives it more time"
                        % (port, startup_timeout_s, port)
                    ) from None
                time.sleep(POLL_S)

    async def __call__(self, key, _request=b"", _send_part=None):
        """Serve the request that the daemon knows by this key."""
        server = await asyncio.open_connection("127.0.0.1", self._port, limit=http1.CHUNK_BYTES)
        try:
            daemon = await asyncio.open_unix_connection(SOCKET, limit=http1.CHUNK_BYTES)
            daemon[1].write(key.encode())
            loop = asyncio.get_running_loop()
            ways = [
                loop.create_task(_pass(daemon[0], server[1])),
                loop.create_task(_pass(server[0], daemon[1])),
            ]
            try:
                # The daemon closes when the response is whole, the server when it is done.
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for way in ways:
                    way.cancel()
                await asyncio.wait(ways)
                daemon[1].close()
        finally:
            server[1].close()


async def _pass(reader, writer):
    try:
        while True:
            data = await reader.read(http1.CHUNK_BYTES)
            if not data:
                return
            writer.write(data)
            await writer.drain()
    except ConnectionError:
        return
