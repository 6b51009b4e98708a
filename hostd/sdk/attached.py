"""Secrets and volumes of a function: checked where written, looked up when an app starts."""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import path_text
from hostd.sdk.context import environment_of

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hostd.sdk.client import Client


def attached_fields(
    what: str, secrets: Iterable[object], volumes: Mapping[str, object]
) -> dict[str, object]:
    """The keywords as fields of a function, still as objects.

    Raises:
        InvalidError: something is no Secret or Volume, or a path is wrong.
    """
    fields: dict[str, object] = {}
    if isinstance(secrets, str) or not hasattr(secrets, "__iter__"):
        raise InvalidError(f"{what}: secrets is {secrets!r:.80}, expected a list of hostd.Secret")
    if not hasattr(volumes, "items"):
        raise InvalidError(
            f"{what}: volumes is {volumes!r:.80}, expected a dict of paths and volumes",
            hint='volumes={"/data": hostd.Volume.from_name("…")}',
        )
    if secrets:
        from hostd.sdk.secrets import Secret

        found = list(secrets)
        for secret in found:
            if not isinstance(secret, Secret):
                raise InvalidError(
                    f"{what}: secrets has {secret!r:.80}, expected hostd.Secret objects",
                    hint='secrets=[hostd.Secret.from_name("…")]',
                )
        fields["secrets"] = found
    if volumes:
        _check_volumes(what, volumes)
        fields["mounts"] = dict(volumes)
    return fields


def _check_volumes(what: str, volumes: Mapping[str, object]) -> None:
    seen: set[tuple[object, ...]] = set()
    for path, volume in volumes.items():
        path = path_text(path)
        if not path.startswith("/") or path.strip("/") in ("", "root") or ".." in path.split("/"):
            raise InvalidError(
                f"{what}: volumes has the path {path!r:.80}, expected an absolute one that is not /"
                " or /root",
                hint='volumes={"/data": volume}',
            )
        if not hasattr(volume, "mount_record"):
            raise InvalidError(
                f"{what}: volumes has {volume!r:.80} at {path}, expected a hostd.Volume, a"
                " hostd.HostDirectory or a hostd.CloudBucketMount",
                hint='hostd.Volume.from_name("…", create_if_missing=True)',
            )
        name = getattr(volume, "name", None) or getattr(volume, "_object_id", None)
        key = (type(volume), name, getattr(volume, "_environment", None))
        if name is not None and key in seen:
            raise InvalidError(f"{what}: volume {name} is mounted twice")
        seen.add(key)


def resolved(
    fields: dict[str, object], client: Client, environment: str | None = None
) -> dict[str, object]:
    """The fields with the objects as the API names them; GPUs that mean others are told of.

    Args:
        fields: of a function or a sandbox.
        client: of the host that has them.
        environment: where names are looked up that have none of their own.

    Raises:
        NotFoundError: a secret does not exist, or lacks a required key.
    """
    environment = environment_of(environment)
    done = dict(fields)
    if isinstance(wishes := done.get("gpu"), list):
        from hostd.sdk.gpu_names import tell_meanings

        tell_meanings(client, wishes)
    if "cloud" in done or "regions" in done:
        from hostd.sdk.cloud_wishes import warn_if_unmatched

        warn_if_unmatched(done, client)
    secrets = done.get("secrets")
    if isinstance(secrets, list):
        done["secrets"] = [secret.reference(client, environment) for secret in secrets]
    mounts = done.get("mounts")
    if isinstance(mounts, dict):
        done["mounts"] = [
            volume.mount_record(path_text(path).rstrip("/"), client, environment)
            for path, volume in mounts.items()
        ]
    return done
