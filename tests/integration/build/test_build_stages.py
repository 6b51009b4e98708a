"""Dockerfiles of several stages, and what a step may have mounted."""

import base64
import io
import tarfile

import pytest

from hostd.errors import DockerfileError, InvalidError, from_problem
from hostd.model import BuildRequest, Dockerfile, From, Recipe, Run

pytestmark = pytest.mark.anyio

STAGES = """ARG BASE=debian:bookworm-slim
FROM ${BASE} AS tools
RUN mkdir -p /out/sub && echo {content} > /out/tool && ln /out/tool /out/twin \\
    && ln -s tool /out/link && chown -R 7:8 /out && touch /out/sub/.keep

FROM tools AS tested
RUN grep -q {content} /out/tool && echo ok > /verdict

FROM tools AS unused
RUN exit 1

FROM debian_slim
RUN echo mine > /first
COPY --from=tools /out /opt/tools
COPY --from=tools --chown=9 --chmod=0700 /out/t* /own/
COPY --from=tested /verdict .
RUN cat /opt/tools/link /verdict > /both
"""


async def test_stages_are_built_as_far_as_they_are_needed(workshop):
    before = workshop.containers
    image = await workshop.dockerfile(STAGES.replace("{content}", "one"))
    assert workshop.read(image, "/both") == b"one\nok\n"
    assert workshop.containers == before + 4
    assert workshop.stat(image, "/opt/tools/tool")[1:] == (7, 8)
    assert workshop.stat(image, "/own/twin") == (0o100700, 9, 9)
    tree = workshop.images.tree(image)
    assert tree.lookup(b"/opt/tools/tool") is tree.lookup(b"/opt/tools/twin")
    row = await workshop.store.images.find(image)
    assert row.history[:2] == ("FROM debian_slim", "RUN echo mine > /first")

    again = await workshop.events(Dockerfile(text=STAGES.replace("{content}", "one")))
    assert {event.kind for event in again} == {"cached", "done"}
    assert again[-1].image_id == image
    assert {event.stage for event in again[:-1]} == {"tools", "tested", "stage-3"}


async def test_independent_stages_run_at_the_same_time(workshop, tmp_path):
    """Each waits for a sign of the other, so one after the other they would fail."""
    meeting = f"--mount=type=cache,id={tmp_path},target=/m"
    stages = "".join(
        f"FROM debian_slim AS {own}\nRUN {meeting} touch /m/{own} && echo {own} > /{own}"
        f" && timeout 60 sh -c 'until test -e /m/{other}; do sleep 0.01; done'\n"
        for own, other in ("ab", "ba")
    )
    image = await workshop.dockerfile(
        f"{stages}FROM scratch\nCOPY --link --from=a /a /\nCOPY --link --from=b /b /\n"
    )
    assert (workshop.read(image, "/a"), workshop.read(image, "/b")) == (b"a\n", b"b\n")


async def test_stage_that_makes_the_same_files_changes_nothing(workshop):
    text = "FROM debian_slim AS a\nRUN {} && echo same > /x\nFROM debian_slim\nCOPY --from=a /x /\nRUN cat /x > /y\n"
    await workshop.dockerfile(text.replace("{}", "true"))
    before = workshop.containers
    await workshop.dockerfile(text.replace("{}", "echo another"))
    assert workshop.containers == before + 1


async def test_target_ends_at_its_stage(workshop):
    step = Dockerfile(text=STAGES.replace("{content}", "two"), target="tested")
    image = await workshop.build(step)
    assert workshop.read(image, "/verdict") == b"ok\n"
    assert not workshop.has(image, "/first")


async def test_failing_stage_ends_the_build_with_its_error(workshop):
    text = "FROM debian_slim AS a\nRUN sleep 60\nFROM debian_slim AS b\n"
    text += "RUN printf '10%%\\r20%%\\rbroken\\r\\n'; exit 3\n"
    text += "FROM scratch\nCOPY --from=a /x /\nCOPY --from=b /y /\n"
    error = await workshop.failure(Dockerfile(text=text))
    assert error.fields["exit_code"] == 3
    assert error.fields["output"] == ["broken"]


async def test_missing_file_of_a_stage_is_named(workshop):
    text = "FROM debian_slim AS a\nFROM scratch\nCOPY --from=a \\\n  /no/such /x\n"
    error = await workshop.failure(Dockerfile(text=text))
    assert isinstance(error, DockerfileError)
    assert error.text == 'Dockerfile:4:3: "/no/such": not found'


async def test_triggers_run_in_builds_on_the_image(workshop):
    await workshop.build(
        Dockerfile(text="FROM debian_slim\nONBUILD COPY a /a\nONBUILD RUN cat /a > /b"),
        name="with-triggers",
    )
    file = await workshop.upload("a", b"from the child")
    image = await workshop.dockerfile("FROM with-triggers", [file])
    assert workshop.read(image, "/b") == b"from the child"


async def test_mounts_are_seen_and_leave_nothing(workshop):
    context = [await workshop.upload("src/a.txt", b"of the context")]
    text = """FROM debian_slim AS other
RUN echo of the stage > /made; echo 1 > /opt/first
FROM debian_slim
RUN --mount=target=/ctx --mount=from=other,source=/made,target=/made \\
    --mount=type=tmpfs,target=/scratch --mount=type=secret,id=key \\
    --mount=type=secret,id=key,env=KEY --mount=type=cache,target=/keep/this \\
    cat /ctx/src/a.txt /made /run/secrets/key > /seen && echo "$KEY" >> /seen \\
    && touch /scratch/x && ! touch /ctx/x 2>/dev/null && date +%N >> /keep/this/runs
RUN --mount=type=cache,target=/keep/this wc -l < /keep/this/runs > /runs
RUN --mount=type=cache,from=other,source=/opt,target=/begun cat /begun/first > /first
"""
    step = Dockerfile(text=text, context=context)
    secrets = {"key": base64.b64encode(b"s3cret").decode()}
    request = BuildRequest(recipe=Recipe(steps=[step]), secrets=secrets)
    events = await workshop.follow(workshop.builder.build(request))
    assert events[-1].problem is None, events[-1].problem
    image = events[-1].image_id
    assert workshop.read(image, "/seen") == b"of the contextof the stage\ns3crets3cret\n"
    assert workshop.read(image, "/runs") == b"1\n"
    assert workshop.read(image, "/first") == b"1\n"
    for path in ("/ctx", "/made", "/scratch", "/keep", "/run/secrets"):
        assert not workshop.has(image, path), path


async def test_required_secret_must_be_given(workshop):
    text = "FROM debian_slim\nRUN --mount=type=secret,id=key,required true"
    events = await workshop.events(Dockerfile(text=text))
    error = from_problem(dict(events[-1].problem))
    assert isinstance(error, InvalidError)
    assert "secret key: not found" in error.text


async def test_add_unpacks_and_keeps_what_the_archive_says(workshop):
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:xz") as archive:
        info = tarfile.TarInfo("bin/tool")
        info.size, info.mode, info.uid = 5, 0o755, 42
        archive.addfile(info, io.BytesIO(b"hello"))
    file = await workshop.upload("files.tar.xz", data.getvalue())
    image = await workshop.dockerfile(
        "FROM debian_slim\nADD files.tar.xz /\nCOPY files.tar.xz /", [file]
    )
    assert workshop.read(image, "/usr/bin/tool") == b"hello"
    assert workshop.stat(image, "/usr/bin/tool")[:2] == (0o100755, 42)
    assert workshop.has(image, "/files.tar.xz")


async def test_packages_are_kept_for_later_builds(workshop):
    await workshop.build(From(image="debian_slim"), Run(command="echo x > $PIP_CACHE_DIR.mark"))
    image = await workshop.build(
        From(image="debian_slim"), Run(command="cat $PIP_CACHE_DIR.mark > /found")
    )
    assert workshop.read(image, "/found") == b"x\n"
