"""What the stand-ins of EC2 and GCE share: a server, the machines that it launched, and faults.

    with fake_cloud("aws", on_launch=start, on_terminate=stop) as cloud:
        provider = await open_provider(cloud.pool(), "cl-1", cloud.credentials, SystemClock())

``on_launch(launch id, user data)`` gives the machine's public and private address;
``on_terminate(launch id)`` is called once, when it stops for any reason. Both run in a thread.
"""

import importlib
import threading
import traceback
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from hostd.model.cloud import Pool

LAB_ADDRESS = "198.51.100.7"
"""What the stand-ins tell a lab that asks for its public address."""
NOWHERE = ("", "")
"""The addresses of a machine that no hook has made: nothing is dialled."""


@dataclass
class Machine:
    launch_id: str
    id: str
    type: str
    zone: str
    image: str
    user_data: str
    is_spot: bool
    request: dict
    """As it came over the wire."""
    state: str = "running"
    """Or ``stopped``, or ``gone``."""
    addresses: tuple = NOWHERE
    unlisted: int = 0
    """How many more listings miss it."""


@dataclass
class Fault:
    what: str
    times: int
    zone: str = ""


@dataclass
class FakeCloud:
    on_launch: object = None
    on_terminate: object = None
    on_image: object = None
    """``on_image(launch id, image)``, when a machine's disk is saved."""
    url: str = ""
    machines: list = field(default_factory=list)
    console: dict = field(default_factory=dict)
    """By launch id."""
    calls: list = field(default_factory=list)
    """The right that each request needed."""
    rights: set | None = None
    """None: all."""
    quota: int = 1_000
    """Of vCPUs on EC2, of GPUs on GCE."""
    late_listings: int = 0
    """A new machine is missing from so many."""
    page_size: int = 100
    lab_address: str = LAB_ADDRESS
    page: bytes | None = None
    """The answer to everything, as a portal gives it."""
    failures: list = field(default_factory=list)
    """Of the stand-in itself."""
    faults: list = field(default_factory=list)
    lock: object = field(default_factory=threading.RLock)

    def pool(self, **changes):
        fields = {"name": "burst", "max": 2, "budget_day": 100.0, "endpoint_url": self.url}
        fields["lab_addresses"] = (f"{self.lab_address}/32",)
        return Pool(**{**fields, **self.pool_fields, **changes})

    def refuse(self, kind, times=1, zone=""):
        """Let the next launches fail with a ``RefusalKind``, or with a code of the cloud.

        After ``unknown`` the machine exists, and the answer is lost.
        """
        self.faults.append(Fault(kind, times, zone))

    def next_fault(self, zone):
        for fault in self.faults:
            if fault.times > 0 and fault.zone in ("", zone):
                fault.times -= 1
                return fault.what
        return None

    def may(self, right):
        self.calls.append(right)
        return self.rights is None or right in self.rights

    def machine(self, launch_id):
        return next(each for each in reversed(self.machines) if each.launch_id == launch_id)

    def alive(self):
        """The launch ids of all that is billed, stopped machines too."""
        return [each.launch_id for each in self.machines if each.state != "gone"]

    def start(self, machine):
        machine.unlisted = self.late_listings
        self.machines.append(machine)
        if self.on_launch:
            machine.addresses = self.on_launch(machine.launch_id, machine.user_data)

    def end(self, machine, state):
        """Not to be called with the lock: the hook may wait for something that asks the cloud."""
        with self.lock:
            was, machine.state = machine.state, "gone" if machine.state == "gone" else state
        if was == "running" and self.on_terminate:
            self.on_terminate(machine.launch_id)


class Lost(Exception):
    """The connection ends without an answer."""


class _Handler(BaseHTTPRequestHandler):
    def answer(self):
        cloud = self.server.cloud
        length = int(self.headers.get("Content-Length", 0))
        if len(body := self.rfile.read(length)) < length:
            return  # A leader was killed.
        try:
            if cloud.page is not None:
                status, content = 200, cloud.page
            elif self.path == "/checkip":
                status, content = 200, f"{cloud.lab_address}\n".encode()
            else:
                status, content = cloud.answer(self.command, self.path, self.headers, body)
        except Lost:
            return
        except Exception:  # noqa: BLE001
            cloud.failures.append(traceback.format_exc())
            status, content = 500, b""
        try:
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.send_header("Connection", "close")
            self.end_headers()
            self.wfile.write(content)
        except OSError:
            pass  # A leader was killed.

    do_GET = do_POST = do_PATCH = do_DELETE = answer

    def log_message(self, *_):
        pass


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


@contextmanager
def fake_cloud(provider, *, host="127.0.0.1", **options):
    """An empty account of ``aws`` or ``gcp``. ``host`` is an address of this machine."""
    module, name = {"aws": ("fake_ec2", "FakeEC2"), "gcp": ("fake_gce", "FakeGCE")}[provider]
    cloud = getattr(importlib.import_module(f"tests.fakes.{module}"), name)(**options)
    with _Server((host, 0), _Handler) as server:
        server.cloud, cloud.url = cloud, f"http://{host}:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        try:
            yield cloud
        finally:
            server.shutdown()
            thread.join()
    assert not cloud.failures, "\n".join(cloud.failures)
