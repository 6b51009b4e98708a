"""A step's secrets stay out of its layer, and its layer is cached for its owner alone."""

import pytest

from hostd.build.credentials import Credentials
from hostd.build.recipe import layer_keys, parse_recipe
from hostd.errors import ImageBuildError
from hostd.model import Dockerfile, ImageConfig, Recipe

TOKEN = b"tk-3f9a61c07be24d58a1c6"


def steps_of(text, **build_args):
    recipe = Recipe(steps=[Dockerfile(text=f"FROM scratch\n{text}", build_args=build_args)])
    return parse_recipe(recipe).steps(ImageConfig())


def is_shared(text, **build_args):
    steps = steps_of(text, **build_args)
    return layer_keys("base", steps, person="ada")[-1] == layer_keys("base", steps, person="bo")[-1]


@pytest.mark.parametrize(
    "text",
    [
        "RUN --mount=type=secret,id=key true\nRUN later",
        "RUN --mount=type=ssh true",
        "RUN pip install git+https://ada:s3cret@git.example/a",
        "ENV PIP_INDEX_URL=https://ada:s3cret@index.example\nRUN pip install a",
        "ARG TOKEN=s3cret\nRUN git clone https://ada:${TOKEN}@git.example/a",
    ],
)
def test_a_step_with_credentials_is_cached_for_one_person(text):
    assert not is_shared(text)


def test_a_step_without_credentials_is_shared():
    assert is_shared("RUN pip install git+ssh://git@git.example/a git+https://git.example/b@v1")


def test_no_step_shows_a_password_that_an_argument_supplies():
    steps = steps_of("ARG TOKEN=s3cret\nRUN git clone https://ada:$TOKEN@git.example/a")
    assert [each.text for each in steps if "s3cret" in each.text] == []


def test_a_secret_is_taken_out_of_an_address(tmp_path):
    (tmp_path / "link").symlink_to("missing")
    (tmp_path / "config").write_bytes(b"url = https://ada:%s@git.example/a\n" % TOKEN)
    Credentials.of_secrets({"TOKEN": TOKEN}).clean_layer(tmp_path)
    assert (tmp_path / "config").read_bytes() == b"url = https://git.example/a\n"


def test_a_binary_file_keeps_its_length():
    data = b"\0https://ada:%s@git.example\0" % TOKEN
    cleaned = Credentials.of_secrets({"TOKEN": TOKEN}).cleaned(data, b"/a.pyc")
    assert cleaned == b"\0https://%s@git.example\0" % (b"*" * len(b"ada:" + TOKEN))


def test_a_secret_outside_of_an_address_fails_the_step(tmp_path):
    (tmp_path / "file").write_bytes(bytes(12) + TOKEN)
    with pytest.raises(ImageBuildError, match="TOKEN into /file"):
        Credentials.of_secrets({"TOKEN": TOKEN}).clean_layer(tmp_path)


def test_words_that_packages_have_by_chance_are_left_alone():
    variables = {"PGPASSWORD": b"password", "STAGE": b"production", "MODEL": b"org/llama-3-8b"}
    data = b"production org/llama-3-8b http://user:password@proxy"
    assert Credentials.of_secrets(variables).cleaned(data, b"/lib/site-packages/a.py") == data
