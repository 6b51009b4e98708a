"""Which steps get a key of their own for real times, and which files ``make`` may have compared."""

import msgspec
import pytest

from hostd.build.recipe import layer_keys, parse_recipe, request_key
from hostd.model import Copy, Dockerfile, ImageConfig, Recipe, SourceFile
from hostd.runner.project.compared_files import compared_files
from tests.support.projects import write_files

PATHS = ("Makefile", "a.c", "install.sh", "pyproject.toml", "uv.lock", "tool.tar.gz")


def key_of(instructions, time_ns):
    context = [SourceFile(path=path, digest="sha256:" + "1" * 64) for path in PATHS]
    times_ns = msgspec.UNSET if time_ns is None else dict.fromkeys(PATHS, time_ns)
    step = Dockerfile(text=f"FROM x\n{instructions}", context=context, times_ns=times_ns)
    return layer_keys("base", parse_recipe(Recipe(steps=[step])).steps(ImageConfig()))[-1]


def test_no_key_holds_a_time():
    assert key_of("COPY . /\nRUN make", 1) == key_of("COPY . /\nRUN make", 2)


def test_requests_that_differ_only_in_their_times_share_a_build():
    recipes = [Recipe(steps=[Copy(files=[], times_ns={"/a": each})]) for each in (1, 2)]
    assert len({request_key(each, force=False) for each in recipes}) == 1


@pytest.mark.parametrize(
    ("instructions", "is_shared"),
    [
        ("RUN git clone x && make", True),
        ("COPY pyproject.toml uv.lock /\nRUN uv sync", True),
        ("COPY install.sh /\nRUN apt-get install make && ./install.sh", True),
        ("COPY tool.tar.gz /\nRUN tar xf tool.tar.gz && make", True),
        ("COPY . /\nRUN ./install.sh", False),
        ("COPY a.c /\nRUN cd /src && make -j2", False),
        ('COPY a.c /\nRUN ["/usr/bin/make"]', False),
        ("RUN --mount=target=/src /src/install.sh", False),
    ],
)
def test_a_layer_without_real_times_is_used_only_where_they_cannot_matter(instructions, is_shared):
    assert (key_of(instructions, 1) == key_of(instructions, None)) == is_shared


@pytest.mark.parametrize(
    ("name", "rules", "expected"),
    [
        ("Makefile", "table.out: table.in\n\tpython train.py", ["table.in"]),
        ("Makefile", "%.o: src/%.c\n", ["src/a.c", "src/b.c"]),
        ("rules.mk", "SOURCES = $(wildcard */*.h)\n", ["src/a.h"]),
        ("Makefile", "$(NAME): $(NAME).in\n", ["table.in"]),
        ("Makefile", "tool: \\\n\tb.o\n", ["src/b.c"]),
        ("Makefile", "# See config.yaml.\ntrain:\n\tpython train.py config.yaml", []),
        ("build.sh", "[ table.in -nt table.out ] && sort table.in", ["table.in"]),
        ("build.sh", "echo now run train.py", []),
    ],
)
def test_files_that_rules_name_count_without_being_read(tmp_path, name, rules, expected):
    others = ["table.in", "src/a.c", "src/a.h", "src/b.c", "train.py", "config.yaml"]
    source = write_files(tmp_path, {name: rules})
    assert compared_files(source, [name, *others], read=[name]) == expected
