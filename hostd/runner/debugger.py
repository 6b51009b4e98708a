"""``breakpoint()`` in a function: pdb for ``hostctl run`` at a terminal, and a hint elsewhere.

At a breakpoint, pdb listens on a Unix socket and announces that in a line of standard error.
``hostctl run`` sees the line, and runs this file in the container as ``hostctl exec`` would. The
file then relays between that command's streams and the socket. So nobody can debug a container who
could not enter it anyway.
"""

from __future__ import annotations

import bdb
import os
import pdb
import select
import socket
import sys
import tempfile
from types import FrameType
from typing import Any, TextIO, cast

_RUNNER = os.path.dirname(os.path.abspath(__file__)) + os.sep


def stop_at(frame: FrameType, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """Do what ``breakpoint()`` in this frame asks for.

    Raises:
        InvalidError: nobody sits at a terminal.
    """
    from hostd.errors import InvalidError
    from hostd.runner.debugging import VARIABLE

    if os.environ.get("PYTHONBREAKPOINT"):  # The user has turned it off, or has another debugger.
        return sys.__breakpointhook__(*args, **kwargs)
    if not os.environ.get(VARIABLE):
        raise InvalidError(
            f"breakpoint() in {frame.f_code.co_filename}, line {frame.f_lineno}, has no terminal",
            hint="for a debugger, use hostctl run at a terminal and without --detach;"
            ' env={"PYTHONBREAKPOINT": "0"} skips breakpoints',
        )
    _Debugger(kwargs.get("header")).set_trace(frame)
    return None


class _Console:
    """pdb's standard input and output. It waits for the client when it is first used."""

    def __init__(self) -> None:
        self._connection: socket.socket | None = None
        self._received = b""

    def _connected(self) -> socket.socket:
        """Wait for the client. The input's timeout, or its cancellation, ends that wait."""
        from hostd.runner.debugging import announcement

        if self._connection is None:
            listener = socket.socket(socket.AF_UNIX)
            with listener, tempfile.TemporaryDirectory(prefix="debugger-", dir="/tmp") as directory:
                listener.settimeout(None)
                listener.bind(f"{directory}/socket")
                listener.listen(1)
                command = [sys.executable, "-I", __file__, f"{directory}/socket"]
                sys.stdout.flush()
                os.write(2, f"{announcement(command)}\n".encode())
                self._connection = listener.accept()[0]
                self._connection.settimeout(None)
        return self._connection

    def write(self, text: str) -> int:
        self._connected().sendall(text.replace("\0", "").encode(errors="replace"))
        return len(text)

    def flush(self) -> None:
        """Do nothing, since nothing is buffered."""

    def readline(self) -> str:
        """Return the next line; empty at the end of the input, at which pdb quits."""
        from hostd.runner.debugging import WANTS_LINE

        connection = self._connected()
        while b"\n" not in self._received:
            connection.sendall(WANTS_LINE)
            if not (data := connection.recv(65_536)):
                return ""
            self._received += data
        line, _, self._received = self._received.partition(b"\n")
        return line.decode(errors="replace") + "\n"

    def close(self) -> None:
        """Give the terminal back, so that other containers can have it."""
        if self._connection is not None:
            self._connection.close()
        self._connection, self._received = None, b""


class _Debugger(pdb.Pdb):
    """pdb that has the client's terminal from a stop until ``continue``."""

    def __init__(self, header: str | None) -> None:
        self._console = _Console()
        stream = cast("TextIO", self._console)
        super().__init__(stdin=stream, stdout=stream, nosigint=True, readrc=False)
        if header is not None:
            self.message(header)

    def interaction(self, frame: FrameType | None, traceback: Any) -> None:
        if frame is not None and frame.f_code.co_filename.startswith(_RUNNER):
            self.set_continue()  # The user has stepped out of the function.
            return
        try:
            super().interaction(frame, traceback)
        except OSError:  # The client has gone.
            self.set_quit()
            raise bdb.BdbQuit from None
        except BaseException:  # The input was cancelled.
            self._console.close()
            raise

    def set_continue(self) -> None:
        super().set_continue()
        self._console.close()

    def set_quit(self) -> None:
        super().set_quit()
        self._console.close()


def _relay(path: str) -> None:
    """Connect standard input and output to the debugger, until that closes its socket."""
    with socket.socket(socket.AF_UNIX) as debugger:
        debugger.connect(path)
        sources = [0, debugger.fileno()]
        while True:
            ready = select.select(sources, [], [])[0]
            if debugger.fileno() in ready:
                if not (data := debugger.recv(65_536)):
                    return
                sys.stdout.buffer.write(data)
                sys.stdout.buffer.flush()
            elif data := os.read(0, 65_536):
                debugger.sendall(data)
            else:
                debugger.shutdown(socket.SHUT_WR)
                sources.remove(0)


if __name__ == "__main__":
    try:
        _relay(sys.argv[1])
    except OSError:
        sys.exit("hostd: the input has left its breakpoint")
