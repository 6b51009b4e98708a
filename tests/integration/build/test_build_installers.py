"""Packages by uv, Poetry, conda and the distribution, from the registries that this site has.

conda's are from a channel of the test's own: a mirror as a site without the internet has it.
"""

import asyncio
import bz2
import hashlib
import http.server
import io
import json
import tarfile

import msgspec
import pytest

import hostd
from hostd import model
from hostd.cli.build import read_file
from hostd.config import BuildConfig
from hostd.sdk.recipe import build_request
from hostd.sdk.upload import Contents
from hostd.store import RecordUploads, Upload
from tests.integration.build.test_build_private_mirror import private_addresses, serving
from tests.integration.build.workshop import open_workshop

pytestmark = pytest.mark.anyio
__all__ = ["private_addresses"]
TOOL = b"#!/bin/sh\necho from conda\n"


def make_channel(folder):
    """A conda channel with one program, and a package of nothing that depends on it."""
    index = {"name": "lab-tool", "version": "1.0", "build": "0", "build_number": 0, "depends": []}
    index |= {"subdir": "noarch", "noarch": "generic"}
    path = {"_path": "bin/lab-tool", "path_type": "hardlink", "size_in_bytes": len(TOOL)}
    path["sha256"] = hashlib.sha256(TOOL).hexdigest()
    files = {
        "info/index.json": json.dumps(index).encode(),
        "info/paths.json": json.dumps({"paths_version": 1, "paths": [path]}).encode(),
        "bin/lab-tool": TOOL,
    }
    suite = index | {"name": "lab-suite", "depends": ["lab-tool"]}
    suite_files = {
        "info/index.json": json.dumps(suite).encode(),
        "info/paths.json": json.dumps({"paths_version": 1, "paths": []}).encode(),
    }
    listed = {}
    for subdir in ("noarch", "linux-64"):
        (folder / subdir).mkdir(parents=True)
    for record, content in ((index, files), (suite, suite_files)):
        name, data = f"{record['name']}-1.0-0.tar.bz2", archived(content)
        listed[name] = {**record, "sha256": hashlib.sha256(data).hexdigest(), "size": len(data)}
        (folder / "noarch" / name).write_bytes(data)
    for subdir, packages in (("noarch", listed), ("linux-64", {})):
        text = json.dumps({"info": {"subdir": subdir}, "packages": packages})
        (folder / subdir / "repodata.json").write_text(text)


def archived(files):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size, info.mode = len(data), 0o755
            tar.addfile(info, io.BytesIO(data))
    return bz2.compress(archive.getvalue())


def served(folder):
    class Files(http.server.SimpleHTTPRequestHandler):
        def __init__(self, *args):
            super().__init__(*args, directory=str(folder))

        def log_message(self, *args):
            pass

    return Files


async def built(workshop, image):
    """Build an image of the SDK, its files uploaded as the client would."""
    contents = Contents()
    request = msgspec.convert(build_request(image, contents), model.BuildRequest)
    for name, source in contents._sources.items():
        data = source if isinstance(source, bytes) else read_file(source)
        upload = Upload(name, workshop.cas.put_bytes(data), len(data))
        await workshop.store.propose(RecordUploads(uploads=(upload,), at_us=0))
    return await workshop.build(*request.recipe.steps)


@pytest.mark.long
async def test_every_installer_works_with_the_sites_registries(private_addresses, tmp_path):
    make_channel(tmp_path / "mirror" / "lab")
    project = tmp_path / "project"
    project.mkdir()
    (project / "pyproject.toml").write_text(
        '[project]\nname = "p"\nversion = "1"\nrequires-python = ">=3.9"\ndependencies = ["six"]\n'
    )
    (project / "environment.yml").write_text("channels: [lab]\ndependencies: [lab-tool]\n")
    slim = hostd.Image.debian_slim()
    check = "python3 -c 'import six' && echo ok > /ok"
    with serving(private_addresses[0], served(tmp_path / "mirror")) as mirror:
        config = BuildConfig(env={"CONDA_CHANNEL_ALIAS": mirror})
        async with open_workshop(tmp_path / "data", config) as workshop:
            images = [
                slim.uv_sync(project, frozen=False).run_commands(check),
                slim.poetry_install_from_file(
                    project / "pyproject.toml", ignore_lockfile=True
                ).run_commands(check),
                slim.micromamba_install("lab-tool", channels=["lab"]).run_commands(
                    "lab-tool > /ok"
                ),
                slim.micromamba_install(spec_file=project / "environment.yml").run_commands(
                    "lab-tool > /ok"
                ),
                hostd.Image.from_registry("debian:bookworm-slim", add_python="3.11").run_commands(
                    "python3 --version > /ok"
                ),
            ]
            found = await asyncio.gather(*(built(workshop, image) for image in images))
            said = [workshop.read(image, "/ok") for image in found]
            assert said[:4] == [b"ok\n"] * 2 + [b"from conda\n"] * 2
            assert said[4].startswith(b"Python 3.11")
            assert not workshop.has(found[2], "/usr/lib/python3/dist-packages/rattler")
            with pytest.raises(hostd.exception.Error, match="No candidates were found for nothing"):
                await built(workshop, slim.micromamba_install("nothing", channels=["lab"]))


NO_SPEC = "^RUN micromamba install lab-tool>>1 exited with status 1: .* is not a conda package spec"
LOOSE_SPECS = ("=1.*", "=*=*", "=1.*=0", " 1.0", " 1.* 0", ">=1.*", "==1.*=0", ">0,==1.*")
"""conda takes each of these for version 1.0 of build 0, and a strict parser refuses most."""


@pytest.mark.long
async def test_conda_takes_the_files_and_words_of_its_own_tool(private_addresses, tmp_path):
    make_channel(tmp_path / "mirror" / "lab")
    slim = hostd.Image.debian_slim()
    with serving(private_addresses[0], served(tmp_path / "mirror")) as mirror:
        archive = "lab/noarch/lab-tool-1.0-0.tar.bz2"
        url = f"{mirror.rstrip('/')}/{archive}"
        digest = hashlib.sha256((tmp_path / "mirror" / archive).read_bytes()).hexdigest()
        locked = {"name": "lab-tool", "manager": "conda", "platform": "linux-64", "url": url}
        files = {
            "list.txt": "# The lab's tools\nlab::lab-tool=1.0  # pinned\n",
            "explicit.txt": f"@EXPLICIT\n{url}#sha256:{digest}\n",
            "conda-lock.yml": json.dumps({"package": [locked]}),
            "env.yaml": "channels: [lab, nodefaults]\ndependencies:\n"
            "  - sel(linux): lab-tool\n  - sel(win): nothing\n",
            "exported.yml": "name: e\nchannels: [lab]\ndependencies:\n  - lab-tool=1.0=0\nprefix: /e\n",
            "changed.txt": f"@EXPLICIT\n{url}#{'0' * 32}\n",
        }
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        *from_files, changed = (slim.micromamba_install(spec_file=tmp_path / n) for n in files)
        images = [
            *from_files,
            slim.micromamba_install("lab-tool", "-c", "lab", "-y"),
            slim.micromamba_install("lab-tool >=1.0 --channel lab"),
            slim.micromamba_install("lab/noarch::lab-tool"),
            slim.micromamba_install("lab::lab-suite", channels=["lab"]),
            slim.micromamba_install(*(f"lab-tool{each}" for each in LOOSE_SPECS), channels=["lab"]),
        ]
        config = BuildConfig(env={"CONDA_CHANNEL_ALIAS": mirror})
        async with open_workshop(tmp_path / "data", config) as workshop:
            for image in images:
                found = await built(workshop, image)
                assert workshop.read(found, "/opt/conda/bin/lab-tool") == TOOL
            alone = slim.micromamba_install("lab::lab-suite", "--no-deps", channels=["lab"])
            installed = alone.run_commands("ls /opt/conda/conda-meta | grep lab- > /installed")
            found = await built(workshop, installed)
            assert workshop.read(found, "/installed") == b"lab-suite-1.0-0.json\n"
            with pytest.raises(hostd.exception.Error, match="No candidates"):
                await built(workshop, changed)
            with pytest.raises(hostd.exception.Error, match=NO_SPEC):
                await built(workshop, slim.micromamba_install("lab-tool>>1"))
            with pytest.raises(hostd.exception.Error, match="unrecognized arguments: --fast"):
                await built(workshop, slim.micromamba_install("lab-tool", "--fast"))


@pytest.mark.long
async def test_pip_and_uv_take_their_own_forms_and_login_shells_find_the_packages(tmp_path):
    (tmp_path / "pyproject.toml").write_text(
        '[project]\nname = "p"\nversion = "1"\nrequires-python = ">=3.9"\ndependencies = ["six"]\n'
    )
    (tmp_path / "requirements.txt").write_text("six\n")
    (tmp_path / "environment.yml").write_text(
        "dependencies:\n  - python=3.12\n  - pip:\n    - -r requirements.txt\n    - pyyaml\n"
    )
    slim = hostd.Image.debian_slim()
    images = {
        "six": slim.uv_pip_install(requirements=[tmp_path / "pyproject.toml"], uv_version="latest"),
        "six, idna": slim.uv_sync(tmp_path, frozen=False).uv_pip_install(
            "idna --only-binary :all:"
        ),
        "six, yaml": slim.micromamba_install(spec_file=tmp_path / "environment.yml"),
    }
    images["six, sys; assert sys.prefix != sys.base_prefix"] = images["six, yaml"].uv_sync(
        tmp_path, frozen=False
    )
    async with open_workshop(tmp_path / "data", BuildConfig()) as workshop:
        for modules, image in images.items():
            probe = f"python3 -c 'import {modules}'"
            check = f'{probe} && bash -lc "{probe}" && sh -lc "{probe}" && echo ok > /ok'
            assert workshop.read(await built(workshop, image.run_commands(check)), "/ok") == b"ok\n"
