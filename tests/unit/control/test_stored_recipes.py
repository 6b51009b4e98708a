"""A queued job's recipe keeps its files' times."""

import pytest

from hostd.control.jobs.job_recipes import JobRecipes
from hostd.model import BuildRequest, Copy, From, Recipe
from hostd.model.job_builds import BuildPart, JobRecipe
from hostd.model.jobs import NewJob
from hostd.store import Sealer


class OneBlob:
    async def put(self, data):
        self.data = data
        return "blake3:" + "0" * 64

    async def get(self, _):
        return self.data


@pytest.mark.anyio
async def test_a_stored_recipe_keeps_the_times_of_its_files():
    steps = [From(image="x"), Copy(files=[], times_ns={"/a": 1})]
    recipe = JobRecipe(parts=[BuildPart(request=BuildRequest(recipe=Recipe(steps=steps)))])
    recipes = JobRecipes(Sealer("00" * 32), OneBlob())
    job = NewJob(name="train", image_id="", command=["true"])
    digest = await recipes.save(job, recipe, checks_program=False)
    assert (await recipes.load(digest)).recipe == recipe
