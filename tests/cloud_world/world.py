"""A real lab behind NAT, and a fake cloud whose instances are machines in namespaces.

    with World("aws") as world:
        world.add_pool("--max", "1", "--budget-day", "10")
        job = world.submit("--cloud", "only", "--", "hostname")

The lab's hosts reach the fake's API on their loopback. Nothing here has a way out of this machine.
"""

from __future__ import annotations

import datetime
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from tests import census
from tests.cloud_world.instance import Instance, sshd_packages
from tests.cloud_world.network import LAB_ADDRESS, METADATA_ADDRESS, Forwarder, Network, serving
from tests.cluster import lab
from tests.daemon_process import CACHE, DaemonProcess
from tests.fakes.clouds import fake_cloud
from tests.fakes.metadata import metadata_handler

POOL = "burst"


def wait_for(what: str, is_true: Callable[[], Any], *, deadline_s: float = 600) -> Any:
    """That of the lab, with fewer looks: a boot needs the cores that they would take."""
    return lab.wait_for(what, lambda: is_true() or time.sleep(0.2), deadline_s=deadline_s)


class World:
    """A context manager; it raises what went wrong in an instance's boot."""

    def __init__(
        self, provider: str, *, hosts: int = 1, bundles: Path | None = None, on_disk: bool = False
    ) -> None:
        """Without ``bundles``, a directory of ``write_bundle``, instances are sent the wheel."""
        self.instances: dict[str, Instance] = {}
        """By launch id, in the order of their launches."""
        self._provider, self._hosts, self._bundles = provider, hosts, bundles
        self._on_disk = on_disk
        self._notices: dict[str, datetime.datetime] = {}
        self._stack = ExitStack()

    def __enter__(self) -> World:
        sshd_packages()
        with ExitStack() as stack:
            self.directory = Path(tempfile.mkdtemp(prefix="cloud-", dir=CACHE))
            stack.callback(shutil.rmtree, self.directory)
            self.lab = lab.Lab(self._hosts)
            router, *hosts = self.lab._names
            for host in self.lab.hosts:
                host.prefix += ["env", "AWS_EC2_METADATA_DISABLED=true", "no_proxy=*"]
                host.settings["cloud.metadata_url"] = f"http://{METADATA_ADDRESS}"
                host.settings["cloud.bundle_dir"] = self._bundles or ""
            # In the reverse order of their ends: nothing launches while instances are ended.
            ends = stack.enter_context(ExitStack())
            stack.enter_context(self.lab)
            self.network = ends.enter_context(Network(router))
            metadata = metadata_handler(self._notices)
            ends.enter_context(serving(self.network.cloud, (METADATA_ADDRESS, 80), metadata))
            ends.callback(self._end_instances)
            hooks = {"on_launch": self._launch, "on_terminate": self._end, "on_image": self._save}
            fake = fake_cloud(self._provider, lab_address=LAB_ADDRESS, **hooks)
            self.cloud = ends.enter_context(fake)
            for name in hosts:
                address = ("127.0.0.1", urlsplit(self.cloud.url).port)
                ends.enter_context(serving(name, address, Forwarder))
            if self._hosts > 1:
                self.lab.join_all()
                self.lab.wait_safe()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, _: object, error: BaseException | None, *__: object) -> None:
        try:
            if isinstance(error, Exception):
                error.add_note(self.logs())
        finally:
            self._stack.close()

    def logs(self) -> str:
        """The ends of the logs of all machines."""
        parts = [f"--- {host.data_dir.name}\n{host.log()[-6_000:]}" for host in self.lab.hosts]
        parts += [f"--- {name}\n{each.log()}" for name, each in self.instances.items()]
        return "\n".join(parts)

    def leftovers(self) -> list[str]:
        """What is still on this machine after the end."""
        paths = [Path("/run/netns", name) for name in (*self.lab._names, self.network.cloud)]
        for instance in self.instances.values():
            paths += [instance.top, *instance._groups]
        left = [str(path) for path in (self.directory, *paths) if path.exists()]
        return left + [each for host in self.lab.hosts for each in census.take(host.run_dir)]

    # --- the cloud ------------------------------------------------------------------------------

    def _launch(self, launch_id: str, user_data: str) -> tuple[str, str]:
        number = len(self.instances) + 2
        self.network.open(self.cloud.open_ports())
        image = self._image(self.cloud.machine(launch_id).image)
        self.instances[launch_id] = Instance(
            user_data,
            image=image if image.exists() else None,
            on_disk=self._on_disk,
            plug=partial(self.network.plug, number),
            on_power_off=partial(self.cloud.power_off, launch_id),
        )
        return self.network.reserve(number)

    def _end(self, launch_id: str) -> None:
        self.instances[launch_id].end()

    def _save(self, launch_id: str, image: str) -> None:
        self.instances[launch_id].save(self._image(image))

    def _image(self, name: str) -> Path:
        return self.directory / f"image-{name.rpartition('/')[2]}"

    def _end_instances(self) -> None:
        for instance in self.instances.values():
            instance.end()
        for instance in self.instances.values():
            if instance.failure is not None:
                raise instance.failure

    def give_notice(self, launch_id: str) -> None:
        """Let the metadata service tell an instance that it is taken back in two minutes."""
        at = datetime.datetime.now(datetime.UTC) + datetime.timedelta(minutes=2)
        self._notices[self.cloud.machine(launch_id).addresses[1]] = at

    # --- the lab --------------------------------------------------------------------------------

    @property
    def host(self) -> DaemonProcess:
        """One that runs."""
        return next(host for host in self.lab.hosts if host.is_running)

    def hostctl(self, *arguments: str, **options: Any) -> str:
        """What it prints; it has to succeed."""
        done = self.host.hostctl(*arguments, timeout_s=600, cwd=self.directory, **options)
        assert done.returncode == 0, f"hostctl {' '.join(arguments)}\n{done.stdout}{done.stderr}"
        return done.stdout

    def get(self, path: str) -> Any:
        """Of the API."""
        return self.host.client().request("GET", f"/api/v1/{path}", timeout=30)

    def add_pool(self, *options: str) -> str:
        """``hostctl cloud add``, with the fake's endpoint and its dummy credentials."""
        words, variables = self.cloud.add_arguments(self.directory)
        return self.hostctl("cloud", "add", POOL, *words, *options, env=variables)

    def launches(self) -> list[dict[str, Any]]:
        """Oldest first."""
        return sorted(self.get(f"cloud/pools/{POOL}")["launches"], key=lambda x: x["created_at_us"])

    def submit(self, *arguments: str) -> str:
        """The id of a new job."""
        return self.hostctl("submit", "--no-files", *arguments).strip()

    def wait_job(self, job: str) -> dict[str, Any]:
        """The job when it has ended."""

        def ended() -> dict[str, Any] | None:
            found = self.get(f"jobs/{job}")
            return found if found["ended_at_us"] else None

        found: dict[str, Any] = wait_for(f"job {job} ends", ended)
        return found

    def fill_lab(self) -> str:
        """Let a job take all cores of a lab of one host for a day; its id."""
        usage = wait_for("the host reports", lambda: self.get("hosts")["items"][0]["usage"])
        cores = str(usage["cpu_count"])
        job = self.submit("--cloud", "never", "--cpu", cores, "--", "sleep", "1d")
        wait_for("the lab is full", lambda: self.get(f"jobs/{job}")["state"] == "running")
        return job

    def wait_gone(self) -> list[dict[str, Any]]:
        """The launches, when the lab, the cloud and this machine agree that none is left."""
        wait_for("all are gone", lambda: all(each["phase"] == "gone" for each in self.launches()))
        assert self.cloud.alive() == []
        wait_for("all are removed", lambda: len(self.get("hosts")["items"]) == self._hosts)
        wait_for("all have ended", lambda: all(each.is_gone for each in self.instances.values()))
        return self.launches()
