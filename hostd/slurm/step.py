"""srun's side of a step: starts its tasks on the nodes, and connects them to its own streams."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sys
import threading
import time
from queue import Empty, SimpleQueue

from hostd.slurm import CommandError, link, submission
from hostd.slurm.job_options import appends
from hostd.slurm.notation import file_name, numbers_text
from hostd.slurm.process import open_output, own_umask, write_all
from hostd.slurm.step_programs import commands_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator

    from hostd.slurm.arguments import Options
    from hostd.slurm.client import Record

LINE_BYTES_MAX = 65_536
SECOND_INTERRUPT_S = 1.0
KILL_WAIT_S = 30.0
NEVER = float("inf")
WAKE_S = 0.2
"""Handlers run only when the main thread wakes, and a signal may go to another thread."""
PASSED_ON = (
    *(signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT),
    *(signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM),
)
_LOST = -1_000
"""In place of the code of a task whose node has gone."""


class Step:
    """``reserved`` is the first supervisor's answer to ``reserve``."""

    def __init__(self, job: Record, reserved: Record, options: Options, *, limit_s: int) -> None:
        """``limit_s``: the time limit of the step; 0: only that of its job."""
        self._limit_s, self._wait_s = limit_s, options.number("wait", 0)
        self._job, self._reserved, self._options = job, reserved, options
        self._count = sum(map(len, reserved["tasks"]))
        self._links: list[link.Link] = []
        self._events: SimpleQueue[tuple[str, int, int]] = SimpleQueue()
        """Ends of tasks, and signals: a handler must not wait for a link."""
        self._took_stdin = [threading.Semaphore(0) for _ in reserved["ranks"]]
        self._fds = [0, 1, 2]
        self._writing = threading.Lock()
        self._begun: dict[tuple[int, int], bytes] = {}
        """The unfinished line of each task and stream."""

    def run(self, command: list[str], environ: dict[str, str]) -> int:
        """The highest exit status of a task."""
        options, reserved = self._options, self._reserved
        size = _terminal_size() if "pty" in options else None
        request = {
            **{"op": "run", "command": command, "environ": environ, "umask": own_umask()},
            **{"directory": submission.directory_of(options), "size": size},
            **{"files": self._files(environ), "appends": self._appends(environ)},
        }
        request["container"] = reserved["container"]
        request["commands"] = commands_of(options, command, self._count)
        self._links = [link.connect(self._job, rank) for rank in reserved["ranks"]]
        for number in (*PASSED_ON, *([signal.SIGWINCH] if size else [])):
            signal.signal(number, lambda got, _: self._events.put(("signal", got, 0)))
        with _raw_terminal() if size else contextlib.nullcontext():
            for at, each in enumerate(self._links):
                each.send({**request, "tasks": reserved["tasks"][at]})
                threading.Thread(target=self._receive, args=(at,), daemon=True).start()
            threading.Thread(target=self._feed, daemon=True).start()
            codes = self._wait()
        self._report(codes)
        return max(1 if c == _LOST else c if c >= 0 else 128 - c for c in codes.values())

    def _appends(self, environ: dict[str, str]) -> bool:
        own = appends(self._options)
        return environ.get("SLURM_OPEN_MODE") == "a" if own is None else own

    def _files(self, environ: dict[str, str]) -> list[str]:
        """The patterns that name a file for each task or node. The other files are opened here."""
        names = [self._options.get(key, "") for key in ("input", "output", "error")]
        names[2] = names[2] or names[1]
        names = [{"none": os.devnull, "all": ""}.get(name, name) for name in names]
        patterns = [name if re.search(r"%[0-9]*[tnN]", name) else "" for name in names]
        variables = {**environ, "SLURM_STEP_ID": str(self._reserved["step"])}
        for stream, name in enumerate(names):
            path = os.path.join(self._options.get("chdir", ""), file_name(name, variables))
            try:
                if name and not patterns[stream]:
                    self._fds[stream] = (
                        open_output(path, appends=self._appends(environ))
                        if stream
                        else os.open(path, os.O_RDONLY)
                    )
            except OSError as error:
                raise CommandError(f"Could not open {path}: {error.strerror}") from None
        return patterns

    def _wait(self) -> dict[int, int]:
        codes: dict[int, int] = {}
        interrupted_s = -SECOND_INTERRUPT_S
        kills = self._options.get("kill-on-bad-exit", "0") != "0"
        stop_s = time.monotonic() + self._limit_s if self._limit_s else NEVER
        kill_s = NEVER
        while len(codes) < self._count:
            if (now_s := time.monotonic()) >= stop_s:
                print("srun: error: *** STEP CANCELLED DUE TO TIME LIMIT ***", file=sys.stderr)
                self._tell({"signal": signal.SIGTERM})
                stop_s, kill_s = NEVER, min(kill_s, now_s + KILL_WAIT_S)
            if now_s >= kill_s:
                self._tell({"signal": signal.SIGKILL})
                kill_s = NEVER
            try:
                kind, number, code = self._events.get(timeout=WAKE_S)
            except Empty:
                continue
            if kind == "end":
                if self._wait_s and not codes:
                    kill_s = min(kill_s, time.monotonic() + self._wait_s)
                codes.setdefault(number, code)
                if codes[number] == _LOST or (codes[number] and kills):
                    self._tell({"signal": signal.SIGKILL})
            elif number == signal.SIGWINCH:
                self._tell({"size": _terminal_size()})
            elif number == signal.SIGINT:
                is_second = time.monotonic() - interrupted_s < SECOND_INTERRUPT_S
                interrupted_s = time.monotonic()
                self._tell({"signal": signal.SIGKILL if is_second else number})
            else:
                self._tell({"signal": number})
        return codes

    def _tell(self, message: Record, data: bytes = b"") -> None:
        for each in self._links:
            each.send(message, data)

    def _receive(self, at: int) -> None:
        try:
            while True:
                message, data = self._links[at].receive()
                if "stream" in message:
                    self._write(message["task"], message["stream"], data)
                elif "code" in message:
                    for stream in (1, 2):
                        self._write(message["task"], stream, b"")
                    self._events.put(("end", message["task"], message["code"]))
                else:
                    self._took_stdin[at].release()
        except OSError:
            for own in self._reserved["tasks"][at]:
                self._events.put(("end", int(own["SLURM_PROCID"]), _LOST))

    def _write(self, task: int, stream: int, data: bytes) -> None:
        """Lines of several tasks are kept whole. Without data the task has ended."""
        has_label = "label" in self._options
        if has_label or (self._count > 1 and "pty" not in self._options):
            is_last, data = not data, self._begun.pop((task, stream), b"") + data
            end = max(data.rfind(b"\n"), -1 if has_label else data.rfind(b"\r")) + 1
            if not is_last and len(data) - end < LINE_BYTES_MAX:
                data, self._begun[task, stream] = data[:end], data[end:]
        if has_label and data:
            label = f"{task:>{len(str(self._count - 1))}}: ".encode()
            data = b"".join(label + line + b"\n" for line in data.removesuffix(b"\n").split(b"\n"))
        with self._writing:
            try:
                write_all(self._fds[stream], data)
            except BrokenPipeError:
                self._events.put(("signal", signal.SIGPIPE, 0))
            except OSError as error:  # A full disk: the tasks go on.
                with contextlib.suppress(OSError):
                    os.write(2, f"srun: error: output is lost: {error.strerror}\n".encode())

    def _feed(self) -> None:
        """Standard input goes to every task."""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTTIN])  # In the background: EIO.
        with contextlib.suppress(OSError):
            while data := os.read(self._fds[0], LINE_BYTES_MAX):
                self._tell({"stdin": True}, data)
                for each in self._took_stdin:
                    each.acquire()
        self._tell({"stdin": True})

    def _report(self, codes: dict[int, int]) -> None:
        for rank, tasks in zip(self._reserved["ranks"], self._reserved["tasks"]):
            by_code: dict[int, list[str]] = {}
            for own in tasks:
                by_code.setdefault(codes[int(own["SLURM_PROCID"])], []).append(own["SLURM_PROCID"])
            for code, numbers in by_code.items():
                which = f"task{'s' * (len(numbers) > 1)} {numbers_text(numbers)}"
                how = f"Exited with exit code {code}"
                if code < 0:
                    how = "Its job has ended" if code == _LOST else str(signal.strsignal(-code))
                if code:
                    node = self._job["nodes"][rank][0]
                    print(f"srun: error: {node}: {which}: {how}", file=sys.stderr)


def _terminal_size() -> list[int]:
    try:
        columns, rows = os.get_terminal_size(0)
    except OSError:
        return [24, 80]
    return [rows, columns]


@contextlib.contextmanager
def _raw_terminal() -> Iterator[None]:
    import termios
    import tty

    if not os.isatty(0):
        yield
        return
    before = termios.tcgetattr(0)
    tty.setraw(0, termios.TCSANOW)
    try:
        yield
    finally:
        termios.tcsetattr(0, termios.TCSADRAIN, before)
