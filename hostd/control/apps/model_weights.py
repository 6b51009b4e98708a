"""Binds a served model to the version that its volume has when the model is published.

The stored definition names the user's volume, to which the access rules apply, and has the version
in a variable. The function that runs mounts a copy of that version instead.
"""

from __future__ import annotations

import hashlib
import re

from msgspec.structs import asdict, replace

from hostd.control.objects.objects import required
from hostd.errors import ConflictError, NotFoundError
from hostd.ids import ImageId
from hostd.model import DeployRequest, FunctionSpec, VolumeMount
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.store import Store
from hostd.store.apps import PublishApp
from hostd.store.files.served_weights import PublishModel
from hostd.store.work.job_replays import VolumeCopy

ENGINE_MODULE = "hostd.sdk.model_engine"
NAME, VERSION = "HOSTD_MODEL_NAME", "HOSTD_MODEL_VOLUME_VERSION"


def _weights_of(spec: FunctionSpec) -> VolumeMount | None:
    """Return the mount of a function that ``hostctl model serve`` has made."""
    mount = spec.mounts[0] if spec.module == ENGINE_MODULE and len(spec.mounts) == 1 else None
    return mount if isinstance(mount, VolumeMount) and mount.read_only else None


def served_version(spec: FunctionSpec) -> int | None:
    """Return the version that a function is bound to, if there is one."""
    text = spec.env.get(VERSION, "")
    return int(text) if re.fullmatch(r"[0-9]{1,18}", text) else None


def _copy_id(app_id: str, mount: VolumeMount, version: int) -> str:
    return "vo-" + hashlib.sha256(f"{app_id} {mount.volume_id} {version}".encode()).hexdigest()[:26]


async def bind_weights(
    store: Store, live: LiveRequests, app_id: str, request: DeployRequest
) -> tuple[DeployRequest, VolumeCopy | None]:
    """Return a model's request with its version, and the copy to make. Other apps have no copy.

    Raises:
        NotFoundError: the volume is gone, or the version to which a rollback would return.
    """
    mount = _weights_of(request.functions[0]) if len(request.functions) == 1 else None
    if mount is None:
        return request, None
    (spec,), volume = request.functions, await required(store, mount.volume_id, "volume")
    if (version := served_version(spec)) is None:
        if outdated := await live.refresh(volume.id):
            raise ConflictError(outdated, hint="serve the weights when they are saved")
        row = await store.volumes.latest(volume.id)
        version = row.version if row else 0
    else:
        row = await store.volumes.latest(_copy_id(app_id, mount, version))
        row = row or await store.volumes.version(volume.id, version)
    if version and row is None:
        raise NotFoundError(
            f"these weights were in version {version} of volume {volume.name}, which is gone",
            hint="hostctl model serve publishes the weights that the volume has now",
        )
    copy = VolumeCopy(
        id=_copy_id(app_id, mount, version),
        name=None,
        of_id=volume.id,
        of_name=volume.name,
        of_version=version,
        image_id=row.image_id if row else ImageId(""),
        entries=row.entries if row else 0,
        size_bytes=row.size_bytes if row else 0,
    )
    bound = replace(spec, env={**spec.env, VERSION: str(version)})
    return replace(request, functions=[bound]), copy


def with_weights(command: PublishApp, weights: VolumeCopy | None) -> PublishApp:
    """Return the command that also makes the copy, if the app has one."""
    if weights is None:
        return command
    model = command.definition.functions[0].env.get(NAME, command.name)
    return PublishModel(**asdict(command), model=model, weights=weights)


def on_copy(app_id: str, spec: FunctionSpec) -> FunctionSpec:
    """Return the function as it runs: a model mounts its copy in place of the volume."""
    if (mount := _weights_of(spec)) is None or (version := served_version(spec)) is None:
        return spec
    return replace(spec, mounts=[replace(mount, volume_id=_copy_id(app_id, mount, version))])
