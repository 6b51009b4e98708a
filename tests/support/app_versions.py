"""A deployed app with numbered versions, on a scheduler whose containers the test steers."""

from __future__ import annotations

from typing import Any

from hostd.agent.functions.survivors import Survivor
from hostd.ids import AppId, ContainerId, FunctionId, ImageId, new_id
from hostd.model import FunctionDefinition, FunctionSpec, HeldInput
from hostd.runtime.adoption import KeptContainer
from hostd.runtime.oci.rootfs import User
from tests.fakes.cluster_of_one import ClusterOfOne
from tests.fakes.fake_launcher import FakeContainer

IMAGE = ImageId("im-" + "a" * 26)


class VersionedApp:
    """It has the functions ``night`` and ``step``, both with the given fields."""

    def __init__(self, one: ClusterOfOne, **fields: Any) -> None:
        self.one = one
        self.id = AppId(new_id("ap"))
        self.night, self.step = FunctionId(new_id("fu")), FunctionId(new_id("fu"))
        self.version = 0
        self._fields = fields

    def functions(self, version: int, *, has_step: bool = True) -> list[FunctionDefinition]:
        ids = {"night": self.night, **({"step": self.step} if has_step else {})}
        return [
            FunctionDefinition(
                id=function_id,
                app_id=self.id,
                spec=FunctionSpec(
                    name=name, image_id=IMAGE, module=f"m{version}", qualname=name, **self._fields
                ),
                layers=(IMAGE,),
                is_deployed=True,
                version=version,
            )
            for name, function_id in ids.items()
        ]

    def deploy(self, *, has_step: bool = True, recreate: bool = False) -> None:
        self.version += 1
        scheduler, version = self.one.scheduler, self.version
        functions = self.functions(version, has_step=has_step)
        if scheduler.has_app(self.id):
            scheduler.replace_app(
                self.id, functions, recreate=recreate, reason="replaced", version=version
            )
        else:
            scheduler.add_app("etl", functions, self.id, None, version=version)
        scheduler.check()

    def start_all(self) -> None:
        """Let the containers that are asked for become ready, and those that must end exit."""
        for _ in range(2):
            self.one.advance(0.01)
            for container in self.one.launcher.live:
                if container.is_told_to_end:
                    container.exit()
                elif not container.is_ready:
                    container.ready()

    def running(self, payload: bytes) -> FakeContainer:
        """Return the container that runs an input, once it has started."""
        self.start_all()
        [container] = [e for e in self.one.launcher.live if payload in e.inputs.values()]
        return container

    def leave(self, function: FunctionDefinition, *input_ids: str) -> ContainerId:
        """Add a container that an earlier leader has left running."""
        container_id = ContainerId(new_id("ct"))
        kept = KeptContainer(
            id=container_id, pid=1, user=User(), cwd="/", profile="function", netns="",
            address=None, interface=None,
        )  # fmt: skip
        inputs = [HeldInput(token=-5, input_id=each, sent_us=0) for each in input_ids]
        self.one.launcher.survivors[container_id] = Survivor(
            boot_id="", held=None, container=kept, function=function, gpus=[], lib="", inputs=inputs
        )
        self.one.monitor.refresh_here()
        return container_id
