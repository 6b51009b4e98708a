"""The first process of a Slurm job on each of its nodes.

On the first node it runs the script, or waits for the srun or salloc that has asked for the job,
and divides the job among steps. On all nodes it starts tasks for srun, and hands on the signals
that its host orders through a pipe. It has the rights of the job's user and no others.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import time

from hostd.slurm import (
    IN_JOB,
    JOB_DIRECTORY,
    OUTPUT_NOTE,
    SCRIPT,
    SOCKET,
    CommandError,
    container,
    layout,
    memory_kills,
    stubs,
)
from hostd.slurm.client import Client
from hostd.slurm.link import Link, listen
from hostd.slurm.notation import file_name, moment_text
from hostd.slurm.process import (
    open_output,
    own_environment,
    signal_families,
    variables_of,
    write_all,
)
from hostd.slurm.tasks import READ_BYTES, Tasks, in_thread

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket

    from hostd.slurm.client import Record

HOLDER_PATIENCE_S = 120.0
"""For the srun or salloc that has asked for the job: it may have been killed while it waited."""
GREETINGS_MAX = 64
LOGIN_TIMEOUT_S = 120.0
LOOK_S = 0.05
_OF_NODE = ("HOSTD_", "NVIDIA_VISIBLE_DEVICES", "NODE_RANK", "PET_NODE_RANK", "NCCL_HOSTID")


class Supervisor:
    """``job`` is what the host has written for it (``jobs/slurm_spec.py``)."""

    def __init__(self, job: Record) -> None:
        self._job = job
        self._launch = launch = json.loads(job["launch"])
        self._own = own_environment()
        self._variables = {**launch.get("variables", {}), **job["variables"]}
        self._variables["SLURM_SUBMIT_DIR"] = launch.get("submit_dir", job["directory"])
        self._variables["SLURM_SUBMIT_HOST"] = launch.get("submit_host", "")
        self._variables["SLURM_JOB_START_TIME"] = str(now_s := int(time.time()))
        self._variables["SLURM_JOB_END_TIME"] = str(now_s + job["time_s"])
        if launch.get("appends") or (launch.get("appends") is None and job["is_restart"]):
            self._variables["SLURM_OPEN_MODE"] = "a"  # A later attempt keeps the earlier output.
        self._changed = threading.Condition()
        self._steps: dict[int, list[Record]] = {}
        self._next_step = 0
        self._named_images: dict[str, str] = {}
        self._tasks: set[Tasks] = set()
        self._script: subprocess.Popen[bytes] | None = None
        self._errors = 2
        self._copied_errors: int | None = None
        """The file that has a copy of the script's standard error, if the log has that too."""
        self._is_stopping = self._is_terminated = self._is_held = False
        self._has_cause = threading.Event()
        self._status: int | None = None
        self._copies: list[threading.Thread] = []

    def run(self) -> int:
        """The job's exit status."""
        job, launch = self._job, self._launch
        signal.signal(signal.SIGTERM, self._on_terminate)
        orders = os.open(f"{IN_JOB}/orders", os.O_RDWR)  # As a writer too, it never sees an end.
        listener = listen(job["listen"], job["key"], job["rank"])
        stubs.write(f"{JOB_DIRECTORY}/bin", sys.executable, IN_JOB)
        os.umask(launch.get("umask", 0o022))
        if job["rank"] == 0 and job["is_batch"]:
            self._start_script()
        in_thread(self._accept, listener)
        in_thread(self._obey, orders)
        if self._script is not None:
            code = self._script.wait()
            self._status = code if code >= 0 else 128 - code
        deadline_s = time.monotonic() + HOLDER_PATIENCE_S
        while self._status is None and not self._is_stopping:
            if job["rank"] == 0 and not self._is_held and time.monotonic() > deadline_s:
                raise CommandError("the srun or salloc that asked for this job has gone")
            with self._changed:  # A signal's handler cannot notify.
                self._changed.wait_for(lambda: self._status is not None, LOOK_S * 5)
        if self._is_terminated:
            self._has_cause.wait(1)  # The order may be read after the script has died.
        while self._is_stopping and (self._tasks or self._steps):
            time.sleep(LOOK_S)  # The host kills all after the grace.
        for thread in self._copies:
            thread.join(1)
        if self._script is not None and (kills := memory_kills.count()):
            text = memory_kills.sentence(self._variables["SLURM_JOB_ID"], kills)
            self.say(text, self._copied_errors)
        return self._status or 0

    def _on_terminate(self, *_: object) -> None:
        """The host has sent it to every process of the job."""
        self._is_stopping = self._is_terminated = True

    # --- the script ------------------------------------------------------------------------------

    def _environment(self, given: dict[str, str]) -> dict[str, str]:
        """With the commands on its PATH, and a TMPDIR that it has."""
        environ = {**given, **{k: v for k, v in self._own.items() if k.startswith(_OF_NODE)}}
        if not any(name.lower() in ("http_proxy", "https_proxy", "all_proxy") for name in given):
            site = {k: v for k, v in self._own.items() if k.lower().endswith("_proxy")}
            environ = {**site, **environ}
        path = environ.setdefault("PATH", self._own["PATH"])
        if not stubs.are_first_on(path):
            environ["PATH"] = f"{JOB_DIRECTORY}/bin:{path}"
        with contextlib.suppress(OSError):
            os.makedirs(environ.get("TMPDIR", "/tmp"), 0o700, exist_ok=True)
        if not os.access(environ.get("TMPDIR", ""), os.W_OK):
            environ["TMPDIR"] = "/tmp"
        return environ

    def _login_variables(self, given: dict[str, str]) -> dict[str, str]:
        """Return what the user's login shell sets, such as the ``module`` command."""
        shell = given.get("SHELL") or "/bin/bash"
        try:
            done = subprocess.run(
                [f"-{os.path.basename(shell)}", "-c", r"printf '\0'; exec /usr/bin/env -0"],
                executable=shell, env=given, stdin=subprocess.DEVNULL, capture_output=True,
                timeout=LOGIN_TIMEOUT_S, check=False,
            )  # fmt: skip
        except (OSError, subprocess.TimeoutExpired) as error:
            self.say(f"the job starts without the variables of a login shell: {error}")
            return {}
        return variables_of(done.stdout.partition(b"\0")[2])  # Profiles may print before that.

    def _start_script(self) -> None:
        job, launch = self._job, self._launch
        own = {"SLURM_PROCID": "0", "SLURM_LOCALID": "0", "SLURM_NODEID": "0", "SLURM_GTIDS": "0"}
        own |= {"ENVIRONMENT": "BATCH", "HOSTNAME": job["nodes"][0][0]}
        given = {**launch.get("environ", self._own), **launch.get("exported", {})}
        if launch.get("logs_in"):
            given = {**self._login_variables(given), **given}
        environ = self._environment({**given, **self._variables, **own})
        os.chdir(job["directory"])
        stdin, stdout, stderr = (file_name(each, environ) for each in job["files"])
        output = self._output(stdout, 1) if stdout else 1
        if stdout or stderr:
            self._errors = output if stderr in ("", stdout) else self._output(stderr, 2)
        command = job["command"]
        if "script" in launch:
            command = [SCRIPT, *launch["arguments"]]
            with open(os.open(command[0], os.O_WRONLY | os.O_CREAT, 0o700), "wb") as file:
                file.write(launch["script"].encode(errors="surrogateescape"))
        if options := launch.get("container"):
            os.environ["HOME"] = environ.get("HOME", "")
            client, job_id = Client(f"{IN_JOB}/{SOCKET}"), self._variables["SLURM_JOB_ID"]
            command = container.inside(container.describe(client, job_id, options, SCRIPT), command)
        with open(stdin or os.devnull, "rb") as source:
            self._script = subprocess.Popen(
                command, stdin=source, stdout=output, stderr=self._errors, env=environ,
                start_new_session=True,
            )  # fmt: skip
        if job["copies_output"]:
            for fd in {output, self._errors} - {1, 2}:
                os.close(fd)
            self._errors = 2
        if self._is_terminated:
            self._script.terminate()

    def _output(self, path: str, stream: int) -> int:
        fd = open_output(path, appends="SLURM_OPEN_MODE" in self._variables)
        if not self._job["copies_output"]:
            with contextlib.suppress(OSError), open(f"{OUTPUT_NOTE}{stream}", "wb") as note:
                note.write(os.fsencode(f"{os.fstat(fd).st_size}\0{os.path.realpath(path)}\0"))
            return fd
        source, sink = os.pipe()
        self._copied_errors = fd  # The file of the errors is opened last.

        def copy() -> None:
            while data := os.read(source, READ_BYTES):
                write_all(fd, data)
                write_all(stream, data)

        self._copies.append(in_thread(copy))
        return sink

    def say(self, text: str, fd: int | None = None) -> None:
        """In the job's standard error, unless another descriptor is given."""
        with contextlib.suppress(OSError):
            write_all(fd or self._errors, os.fsencode(f"slurmstepd: error: {text}\n"))

    # --- the host's orders -----------------------------------------------------------------------

    def _obey(self, fd: int) -> None:
        with open(fd, "rb", buffering=0) as orders:
            for line in orders:
                self._follow(json.loads(line))

    def _follow(self, order: Record) -> None:
        """``signal`` goes ``to`` steps, script or all. With ``cause`` the job is being stopped."""
        number, to, script = order["signal"], order["to"], self._script
        if order["cause"] is not None:
            self._is_stopping = True
            if script is not None and not self._job["copies_output"]:
                job = f"JOB {self._variables['SLURM_JOB_ID']} ON {self._job['nodes'][0][0]}"
                self.say(f"*** {job} CANCELLED AT {moment_text(time.time())}{order['cause']} ***")
            self._has_cause.set()
            if number and to == "steps" and not (self._steps or self._tasks):
                number, to = signal.SIGTERM, "all"  # Nobody would hear of its end.
        if number and script is not None and script.returncode is None:
            if to == "script":
                script.send_signal(number)
            elif to == "all":
                signal_families([script.pid], number)
        if number and to != "script":
            for tasks in list(self._tasks):
                tasks.signal(number)

    # --- srun ------------------------------------------------------------------------------------

    def _accept(self, listener: socket.socket) -> None:
        greetings = threading.Semaphore(GREETINGS_MAX)

        def serve(connection: socket.socket) -> None:
            with contextlib.suppress(OSError):
                try:
                    link = Link(connection, self._job["key"], self._job["rank"], is_server=True)
                finally:
                    greetings.release()
                with contextlib.closing(link):
                    request, _ = link.receive()
                    serving = {"hold": self._hold, "reserve": self._reserve, "run": self._run}
                    serving[request["op"]](link, request)

        while greetings.acquire():
            try:
                in_thread(serve, listener.accept()[0])
            except (OSError, RuntimeError):  # No descriptor or thread is left.
                greetings.release()
                time.sleep(1)

    def _hold(self, link: Link, _: Record) -> None:
        """The job lasts as long as this link, and ends with the status that comes last."""
        self._is_held, status = True, 1
        link.send({"variables": self._variables})
        if self._launch.get("is_detached"):  # salloc --no-shell: only a stop ends the job.
            return
        try:
            status = link.receive()[0]["status"]
        finally:
            with self._changed:
                self._status = status
                self._changed.notify_all()

    def _reserve(self, link: Link, wish: Record) -> None:
        """The step has its parts as long as this link lasts."""
        has_gone = threading.Event()

        def watch() -> None:
            with contextlib.suppress(OSError):
                link.receive()
            with self._changed:
                has_gone.set()
                self._changed.notify_all()

        watcher, step = in_thread(watch), -1
        try:
            with self._changed:
                parts = self._room(link, wish, has_gone)
                step, self._next_step = self._next_step, self._next_step + 1
                self._steps[step] = parts
            tasks = layout.task_variables(self._job, wish, step, parts)
            ranks = [part["rank"] for part in parts]
            answer = {"step": step, "ranks": ranks, "tasks": tasks, "variables": self._variables}
            link.send({**answer, "container": self._with_image(wish.get("container", {}))})
        except CommandError as error:
            link.send({"error": error.text})
        watcher.join()
        with self._changed:
            self._steps.pop(step, None)
            self._changed.notify_all()

    def _with_image(self, options: dict[str, str]) -> dict[str, str]:
        """Return a step's options with the image that an earlier step has given their name."""
        if not (name := options.get("container-name", "").partition(":")[0]):
            return options
        if not (image := self._named_images.get(name) or options.get("container-image")):
            raise CommandError(f"no earlier step has made --container-name={name}")
        self._named_images[name] = image
        return {**options, "container-image": image}

    def _room(self, link: Link, wish: Record, has_gone: threading.Event) -> list[Record]:
        has_waited = False
        while not (self._is_stopping or has_gone.is_set()):
            taken = [part for parts in self._steps.values() for part in parts]
            if (found := layout.place(self._job, wish, taken)) is not None:
                return found
            if not self._changed.wait(1) and not has_waited:
                has_waited = True
                link.send({"waits": True})
        raise CommandError("Job/step already completing or completed")

    def _run(self, link: Link, request: Record) -> None:
        tasks = Tasks(link, request, self._environment(request["environ"]))
        self._tasks.add(tasks)
        try:
            tasks.start()
            tasks.serve(lambda: self._is_terminated)
        finally:
            self._tasks.remove(tasks)


def main() -> int:
    """In a job's container only."""
    with open(f"{JOB_DIRECTORY}/job.json", "rb") as file:
        supervisor = Supervisor(json.load(file))
    try:
        return supervisor.run()
    except CommandError as error:
        supervisor.say(error.text)
    except OSError as error:
        name = str(error.filename or "its supervisor")
        name = "the program after the script's #!" if name == SCRIPT else name
        supervisor.say(f"the job cannot be started: {name}: {error.strerror}")
    return 1
