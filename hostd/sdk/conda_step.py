"""Installs conda packages into a prefix. Runs in a build step, with the package py-rattler.

    python3 - PREFIX CHANNELS SPECFILE SPEC…      CHANNELS by comma; SPECFILE is "" or a path

A channel is an address or a name, which then lies below ``$CONDA_CHANNEL_ALIAS`` as conda has it:
a site without the internet names its own mirror there (``build.env``).
"""

import asyncio
import os
import subprocess
import sys
from pathlib import Path
from typing import NoReturn

import rattler  # type: ignore[import-not-found,unused-ignore]  # in the step only


def specified(path: str) -> tuple[list[str], list[str], list[str]]:
    """Channels, conda's packages and pip's packages of an environment file."""
    import yaml  # type: ignore[import-untyped,unused-ignore]  # in the step only

    found = yaml.safe_load(Path(path).read_text()) or {}
    dependencies = found.get("dependencies") or []
    own = [each for each in dependencies if isinstance(each, str)]
    of_pip = [name for each in dependencies if isinstance(each, dict) for name in each["pip"]]
    return found.get("channels") or [], own, of_pip


def leave(status: int) -> NoReturn:
    """End without taking Python down: rattler's threads may still hold its objects, and crash."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status)


async def main(prefix: str, named: str, file: str, *specs: str) -> list[str]:
    """Add the packages to what the prefix has already; those that are left to pip."""
    alias = os.environ.get("CONDA_CHANNEL_ALIAS")
    channels, wanted, of_pip = specified(file) if file else ([], [], [])
    channels = [*filter(None, named.split(",")), *channels] or ["conda-forge"]
    config = rattler.ChannelConfig(alias.rstrip("/") + "/") if alias else rattler.ChannelConfig()
    records = sorted(Path(prefix, "conda-meta").glob("*.json"))
    present = [rattler.PrefixRecord.from_path(path) for path in records]
    try:
        found = await rattler.solve(
            [rattler.Channel(name, config) for name in channels],
            [*specs, *wanted, *(record.name.normalized for record in present)],
            locked_packages=present,
            virtual_packages=rattler.VirtualPackage.detect(),
        )
    except Exception as error:  # noqa: BLE001 - rattler's errors have no common class
        reason = str(error).replace("\n", " ")
        where = ", ".join(channels) + (f" at {alias}" if alias else "")
        sys.stderr.write(f"hint: build.env can set CONDA_CHANNEL_ALIAS\n{where}: {reason}\n")
        leave(1)
    await rattler.install(
        found,
        target_prefix=prefix,
        installed_packages=present,
        execute_link_scripts=True,
        show_progress=False,
    )
    names = " ".join(f"{record.name.normalized}-{record.version}" for record in found)
    sys.stdout.write(f"{names}\n")
    return of_pip


if __name__ == "__main__":
    if names := asyncio.run(main(*sys.argv[1:])):
        python = f"{sys.argv[1]}/bin/python"
        leave(subprocess.run([python, "-m", "pip", "install", *names], check=False).returncode)
    leave(0)
