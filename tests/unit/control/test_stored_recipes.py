"""A queued job's recipe keeps its files' times, and a leader of 0.6.0 can still read it."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from hostd.control.jobs.job_recipes import _PURPOSE, JobRecipes
from hostd.model import BuildRequest, Copy, From, Recipe
from hostd.model.job_builds import BuildPart, JobRecipe
from hostd.model.jobs import NewJob
from hostd.store import Sealer
from tests.releases import unpack_release

READ = """
import sys, msgspec
from hostd.control.jobs.job_recipes import StoredRecipe
print(len(msgspec.json.decode(sys.stdin.buffer.read(), type=StoredRecipe).recipe.parts))
"""


class OneBlob:
    async def put(self, data):
        self.data = data
        return "blake3:" + "0" * 64

    async def get(self, _):
        return self.data


def parts_that_the_release_reads(text, directory):
    source = unpack_release("0.6.0", directory / "source")
    command = ["env", f"PYTHONPATH={source}", sys.executable, "-c", READ]
    return int(subprocess.check_output(command, input=text, cwd=source, timeout=120))


@pytest.mark.anyio
async def test_during_an_upgrade_leaders_of_both_releases_read_it(tmp_path):
    steps = [From(image="x"), Copy(files=[], times_ns={"/a": 1})]
    recipe = JobRecipe(parts=[BuildPart(request=BuildRequest(recipe=Recipe(steps=steps)))])
    store = SimpleNamespace(all_hosts_know=lambda schema: schema <= 7)
    recipes = JobRecipes(store, Sealer("00" * 32), OneBlob())
    job = NewJob(name="train", image_id="", command=["true"])
    digest = await recipes.save(job, recipe, checks_program=False)
    assert (await recipes.load(digest)).recipe == recipe

    text = recipes.sealer.open_bytes(recipes.copies.data, _PURPOSE)
    assert parts_that_the_release_reads(text, tmp_path) == 1
