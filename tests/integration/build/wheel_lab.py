"""A builder whose package index is a small one of the test's own."""

import shlex
import subprocess
from contextlib import asynccontextmanager
from dataclasses import dataclass

import msgspec

from hostd import model
from hostd.cli.build import read_file
from hostd.config import BuildConfig
from hostd.runtime.placed import Requester
from hostd.sdk.recipe import build_request
from hostd.sdk.upload import Contents
from tests.daemon_process import CACHE
from tests.integration.build.test_build_private_mirror import serving
from tests.integration.build.wheel_index import PACKAGES, differences, index_of
from tests.integration.build.workshop import Workshop, open_workshop
from tests.support.addresses import addresses_on_a_device
from tests.support.pythons import python_of_default_image

WITHOUT = "hostd: installing without the wheel store: "


@dataclass
class Lab:
    workshop: Workshop
    packages: dict[str, bytes]
    downloads: list[str]
    url: str

    async def request(self, image):
        contents = Contents()
        request = msgspec.convert(build_request(image, contents), model.BuildRequest)
        for source in contents._sources.values():
            await self.workshop.upload(
                "", source if isinstance(source, bytes) else read_file(source)
            )
        return request

    async def run(self, request, owner=""):
        """The image, or None; and the log."""
        events = await self.workshop.follow(self.workshop.builder.build(request, Requester(owner)))
        return events[-1].image_id, "\n".join(event.text or "" for event in events)

    async def build(self, image, owner=""):
        built, said = await self.run(await self.request(image), owner)
        assert built is not None, said
        return built, said

    async def compare(self, image):
        """Build an image, and again with its last step as a user's own command; the first log."""
        built, said = await self.build(image)
        request = await self.request(image)
        last = request.recipe.steps[-1]
        command = f"true\n{last.command or shlex.join(last.args)}"
        request.recipe.steps[-1] = msgspec.structs.replace(last, args=None, command=command)
        downloads = list(self.downloads)
        own, own_said = await self.run(request)
        self.downloads[:] = downloads
        assert own is not None, own_said
        assert "hostd:" not in own_said
        assert not (found := differences(self.workshop, built, own)), found
        return said

    def offer(self, requirement, *, with_dependencies=False):
        """Put a package of the site's registry into the index."""
        folder = CACHE / "kept" / f"wheel-{requirement}"
        if not list(folder.glob("*.whl")):
            download = [python_of_default_image(), "-m", "pip", "download", "-q", "-d", folder]
            download += [] if with_dependencies else ["--no-deps"]
            subprocess.run([*download, requirement], check=True, timeout=300)
        self.packages.update({path.name: path.read_bytes() for path in folder.glob("*.whl")})


@asynccontextmanager
async def open_lab(data_dir):
    packages, downloads = dict(PACKAGES), []
    with (
        addresses_on_a_device() as (address, _),
        serving(address, index_of(packages, downloads)) as url,
    ):
        env = {"PIP_INDEX_URL": url, "PIP_TRUSTED_HOST": address}
        config = BuildConfig(inherit_site=False, env={**env, "PIP_DISABLE_PIP_VERSION_CHECK": "1"})
        async with open_workshop(data_dir, config) as workshop:
            yield Lab(workshop, packages, downloads, url)
