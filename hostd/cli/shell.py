"""hostctl shell: a container of one's own, on an image or on a function's image with its code."""

from __future__ import annotations

import shlex
from typing import Any

import click

from hostd.cli.group import Command
from hostd.cli.image import image_path
from hostd.cli.passing import pass_through
from hostd.cli.projects.images import built_image, options_of_submit
from hostd.cli.settings import Settings, in_environment
from hostd.cli.terminal import run_session, terminal_request
from hostd.errors import InvalidError
from hostd.sdk.context import is_modal
from hostd.sdk.gpu_names import tell_meanings
from hostd.sdk.image import SOURCE_ROOT
from hostd.sdk.options import gpu_wishes, shared_gpus
from hostd.sdk.projects.options import CREDENTIAL_KEYS, KEYS
from hostd.sdk.submission import job_options
from hostd.sdk.work_needs import WorkNeeds

LIB_ROOT = "/run/hostd/lib"
"""Where every container has the SDK."""
SHELL = "if command -v bash >/dev/null; then exec bash; fi; exec sh"
"""The better of the two that the image has."""


@click.command(cls=Command)
@in_environment
@click.argument("place", metavar="[IMAGE|FILE::NAME]", default="")
@click.option(
    "-c",
    "--command",
    "text",
    metavar="COMMAND",
    help="Run this command instead of an interactive shell.",
)
@click.option("--cpu", type=float, metavar="CORES", help="The number of cores to request.")
@click.option(
    "--memory",
    metavar="SIZE",
    help="The memory to request, such as 512M or 16G. A number without a unit is MiB.",
)
@click.option(
    "--gpus",
    "--gpu",
    metavar="N|TYPE[:N]",
    help="The GPUs to request: 2, H100:2 or none (default: those of the function).",
)
@click.option(
    "--gpu-memory",
    metavar="SIZE",
    help="Share a GPU with other work, and request this much of its memory, such as 10G.",
)
@click.option(
    "--host", multiple=True, metavar="HOST", help="Run only on one of these hosts; repeatable."
)
@click.option(
    "--label",
    multiple=True,
    metavar="KEY=VALUE",
    help="Run only on a host that has this label; repeatable.",
)
@click.option(
    "--cloud",
    metavar="never|auto|only",
    help="Whether to run in a cloud pool. The default, auto, does so if the lab is full.",
)
@click.option("--time", metavar="TIME", help="The time limit, such as 1h30m or 02:00:00.")
@click.option(
    "--volume",
    multiple=True,
    metavar="NAME[:PATH][:ro]",
    help="Mount this volume, by default at /mnt/NAME.",
)
@click.option(
    "--host-dir",
    multiple=True,
    metavar="DIR[:PATH][:ro]",
    help="Mount this directory of the host, by default at the same path.",
)
@click.option(
    "--secret", multiple=True, metavar="NAME", help="Set the environment variables of this secret."
)
@click.option(
    "--requirements",
    multiple=True,
    metavar="FILE",
    help="Install the packages that this file lists.",
)
@click.option("--pip", multiple=True, metavar="PACKAGE", help="Install this package in the image.")
@options_of_submit("project", "extra", "python", "apt", "setup", "build-ssh", "build-secret")
@options_of_submit("gitignore", "entrypoint")
@click.pass_obj
def command(settings: Settings, /, place: str, text: str | None, **options: Any) -> int:
    """Open a shell in an image or in a function's environment.

    IMAGE is an id or a name; without it, Debian with Python. It waits in the queue like a job.
    The container is removed when the shell ends, whose exit code becomes that of hostctl; 125 says
    that hostctl or hostd failed.
    """
    from hostd.sdk.image_entrypoint import before_shell

    with pass_through(settings):
        asked, named = resource_fields(options), named_fields(settings, options)
        script = SHELL if text is None else text
        needs = {**asked, **named}
        if options["project"]:
            (image_id, source, fields), start = _of_project(settings, place, options, needs)
            script = f"cd {shlex.quote(start)} || exit\n{script}"
        else:
            image_id, source, fields = _environment(settings, place, options, needs)
        fields.update(asked)
        fields.update({key: [*fields.get(key, []), *more] for key, more in named.items() if more})
        fields["gpu"] = shared_gpus(fields.get("gpu") or [], options["gpu_memory"], "--gpu-memory")
        tell_meanings(settings.client(), fields["gpu"])
        before: list[str] = []
        if place or options["entrypoint"]:  # The default image has no entrypoint.
            before = before_shell(settings.client(), image_id, is_asked=options["entrypoint"])
        paths = f"{SOURCE_ROOT}:{LIB_ROOT}" + (f":{LIB_ROOT}/hostd/sdk/shim" if is_modal() else "")
        request: dict[str, object] = {
            "image_id": image_id,
            "source": source,
            **fields,
            "args": [*before, "/bin/sh", "-c", script],
            # Where the runner would find the function's module.
            **terminal_request({"PYTHONPATH": paths} if source and not options["project"] else {}),
        }
        return open_shell(settings, request)


def open_shell(settings: Settings, request: dict[str, object]) -> int:
    """Run a shell with this terminal, resume it after a break, and return its exit code."""
    from hostd.sdk.client import REOPEN_TIMEOUT_S

    connect = settings.client().websocket
    socket = connect("/api/v1/shell?resumable=1")
    return run_session(
        socket, request, lambda: connect("/api/v1/shell?resume=1", timeout=REOPEN_TIMEOUT_S)
    )


Place = tuple[str, list[dict[str, object]], dict[str, Any]]
"""An image, the files that lie over it, and a function's secrets, mounts and GPUs."""


def resource_fields(options: dict[str, Any]) -> dict[str, Any]:
    """The request's fields for the options that were given."""
    given = {
        "cpu": job_options.cores(options["cpu"]),
        "memory_mib": job_options.mebibytes(options["memory"]),
        "hosts": job_options.hosts(options.get("host", ())),
        "labels": job_options.labels(options.get("label", ())),
        "cloud": job_options.cloud(options.get("cloud")),
        "time_s": options.get("time") is not None and job_options.time_limit_s(options["time"]),
    }
    fields: dict[str, Any] = {key: value for key, value in given.items() if value}
    if options["gpus"] is not None:
        wish = None if options["gpus"] == "none" else job_options.gpus(options["gpus"])
        fields["gpu"] = gpu_wishes("--gpus", wish) if wish else []
    if job_options.gpu_memory(options["gpu_memory"]) and fields.get("gpu") == []:
        raise InvalidError(f"--gpu-memory cannot be given with --gpus {options['gpus']}")
    return fields


def named_fields(settings: Settings, options: dict[str, Any]) -> dict[str, Any]:
    """The secrets and mounts that the options name."""
    from hostd.sdk.attached import resolved
    from hostd.sdk.submission.job_submit import named_objects

    volumes = job_options.volumes(options["volume"])
    directories = job_options.host_directories(options["host_dir"])
    job_options.mount_paths([each.path for each in (*volumes, *directories)])
    client, secrets = settings.client(), job_options.secrets(options["secret"])
    return resolved(named_objects(client, None, secrets, volumes, directories), client)


def _of_project(
    settings: Settings, place: str, options: dict[str, Any], needs: dict[str, Any]
) -> tuple[Place, str]:
    """Return the image and the files that a job of this project has, and where it starts."""
    from hostd.cli.projects.local import LocalProject

    if "::" in place or place.endswith(".py"):
        raise InvalidError("--project cannot be given with a function, which has its own image")
    project = LocalProject(settings, {**options, "image": place or None})
    image_id = project.build(None, WorkNeeds("shell", needs))
    return (image_id, project.upload(), {}), project.start_directory()


def _environment(
    settings: Settings, place: str, options: dict[str, Any], needs: dict[str, Any]
) -> Place:
    if options["gitignore"]:
        raise InvalidError("--gitignore chooses among the files of --project", hint="add --project")
    if "::" in place or place.endswith(".py"):
        return _of_function(settings, place, options, needs)
    image_id = str(settings.request("GET", image_path(place))["id"]) if place else None
    work = WorkNeeds("shell", needs)
    if place and work.record and not place.startswith("im-") and _has_mixed_hosts(settings):
        # A registry's name may stand for another image on the hosts that the shell needs.
        image_id = built_image(settings, place, options, work)
    elif image_id is None or any(options[key] for key in (*KEYS, *CREDENTIAL_KEYS)):
        image_id = built_image(settings, image_id, options, work)
    return image_id, [], {}


def _has_mixed_hosts(settings: Settings) -> bool:
    usages = (each["usage"] for each in settings.request("GET", "/api/v1/hosts")["items"])
    return len({each.get("architecture") for each in usages if each}) > 1


def _of_function(
    settings: Settings, place: str, options: dict[str, Any], needs: dict[str, Any]
) -> Place:
    from hostd.cli.loading import find, load
    from hostd.sdk.attached import resolved
    from hostd.sdk.context import environment_of
    from hostd.sdk.function import Function
    from hostd.sdk.output import PlainOutput
    from hostd.sdk.pythons.image_choice import ImageChoice
    from hostd.sdk.source import of_function
    from hostd.sdk.upload import Contents

    module, name = load(place)
    target = find(module, name)
    if not isinstance(target, Function):
        raise InvalidError(f"{target.name} is a local entrypoint: it has no container")
    work = WorkNeeds("shell", {"gpu": target.fields.get("gpu"), **needs})
    image_id = built_image(settings, ImageChoice().of(target), options, work)
    contents = Contents()
    source = contents.describe(of_function(target))
    contents.upload(settings.client(), PlainOutput())
    given = {k: v for k, v in target.fields.items() if k in ("secrets", "mounts")}
    more = {"environment": environment_of(None), "gpu": target.fields.get("gpu")}
    return image_id, source, {**resolved(given, settings.client()), **more}
