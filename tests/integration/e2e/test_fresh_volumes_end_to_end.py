"""Warm containers see what has returned before their input, without ``commit`` or ``reload``."""

import io
import os
import shutil
import time
import urllib.request
from pathlib import Path

import pytest

import hostd
from hostd.errors import ConflictError
from tests.cluster.lab import wait_for
from tests.daemon_process import free_port

pytestmark = pytest.mark.main_path

SETTINGS = {"web.listen": f"127.0.0.1:{free_port()}"}
DEADLINE_S = 60
LARGE = 2 << 20
"""A request or a response of this size needs a connection of its own to the container."""


def put(volume, path, data):
    with volume.batch_upload(force=True) as batch:
        batch.put_file(io.BytesIO(data), path)


def stored(volume, path):
    return b"".join(volume.read_file(path))


class Lab:
    """An app whose functions each keep one warm container, and share one volume."""

    def __init__(self, volume):
        self.volume, self.app = volume, hostd.App("fresh")
        options = {"serialized": True, "volumes": {"/data": volume}, "max_containers": 1}

        def run(source):
            names = {"Path": Path, "os": os, "kept": vars(os).setdefault("kept", {}), "out": None}
            exec(source, names)
            return names["out"]

        def read(path):
            return Path(path).read_text(), os.environ["HOSTD_CONTAINER_ID"]

        def write(path, text):
            Path(path).write_text(text)

        def drive(number):
            Path("/data/question").write_text(str(number))
            hostd_run.remote("Path('/data/answer').write_text(Path('/data/question').read_text())")
            return Path("/data/answer").read_text()

        def count(last):
            for number in range(last):
                Path(f"/data/value-{number}").write_text("there")
                yield number

        def site():
            def answer(environ, start_response):
                if size := int(environ.get("CONTENT_LENGTH") or 0):
                    Path("/data/page").write_bytes(environ["wsgi.input"].read(size))
                start_response("200 OK", [])
                return [Path("/data/page").read_bytes()]

            return answer

        class Model:
            @hostd.enter()
            def load(self):
                Path("/data/loaded").write_text("by its hook")

            @hostd.method()
            def answer(self):
                Path("/data/answered").write_text(Path("/data/asked").read_text())
                return os.environ["HOSTD_CONTAINER_ID"]

        self.model = self.app.cls(**options)(Model)
        read_only = options | {"volumes": {"/data": volume.with_mount_options(read_only=True)}}
        self.run = hostd_run = self.app.function(name="run", **options)(run)
        self.other = self.app.function(name="other", **options)(run)
        self.read = self.app.function(name="read", **read_only)(read)
        part = options | {"volumes": {"/part": volume.with_mount_options(sub_path="some/part")}}
        self.in_part = self.app.function(name="in_part", **part)(run)
        self.write = self.app.function(name="write", **options | {"max_containers": 3})(write)
        self.drive = self.app.function(name="drive", **options)(drive)
        self.count = self.app.function(name="count", **options)(count)
        opened = hostd.wsgi_app(requires_proxy_auth=False)(site)
        self.site = self.app.function(name="site", **options)(opened)


@pytest.fixture(scope="module")
def lab(daemon):
    with hostd.Volume.ephemeral() as volume, (made := Lab(volume)).app.run():
        yield made


def test_each_evaluation_reads_the_model_that_was_trained_before_it(lab):
    seen = []
    for number in "123":
        lab.run.remote(f"Path('/data/model').write_text('{number}' * 20_000)")
        seen.append(lab.read.remote("/data/model"))
    put(lab.volume, "model", b"uploaded")
    seen.append(lab.read.remote("/data/model"))
    assert [text[:8] for text, _ in seen] == ["1" * 8, "2" * 8, "3" * 8, "uploaded"]
    assert len({container for _, container in seen}) == 1


def test_partitions_that_a_map_replaces_are_counted_once(lab):
    total = "out = sum(int(each.read_text()) for each in Path('/data/parts').iterdir())"
    for rows in (80, 100, 120):
        lab.run.remote(
            "import shutil; shutil.rmtree('/data/parts', True); Path('/data/parts').mkdir()"
        )
        paths = [f"/data/parts/{rows}-{number}" for number in range(rows)]
        assert len(list(lab.write.map(paths, ["1"] * rows))) == rows
        assert lab.other.remote(total) == rows


def test_an_input_of_a_lazy_map_sees_what_has_returned_since_the_map_began(lab):
    results = []

    def paths():
        for number in range(3):
            wait_for("the last result", lambda: len(results) == number)  # noqa: B023
            put(lab.volume, "lazy", str(number).encode())
            yield "/data/lazy"

    for text, _ in lab.read.map(paths()):
        results.append(text)
    assert results == ["0", "1", "2"]


def test_a_mounted_directory_that_others_delete_and_make_again_shows_its_new_files(lab):
    look = "out = os.listdir('/part')"
    put(lab.volume, "some/part/old", b"")
    assert lab.in_part.remote(look) == ["old"]
    lab.volume.remove_file("some", recursive=True)
    assert lab.in_part.remote(look) == []
    put(lab.volume, "some/part/new", b"")
    assert lab.in_part.remote(look) == ["new"]


def test_a_method_of_a_warm_class_is_an_input_like_any_other(lab):
    containers = set()
    for question in (b"1", b"2", b"3"):
        put(lab.volume, "asked", question)
        containers.add(lab.model().answer.remote())
        assert stored(lab.volume, "answered") == question
    assert (len(containers), stored(lab.volume, "loaded")) == (1, b"by its hook")


def test_the_files_of_a_spawned_map_are_there_when_its_results_are(lab):
    paths = [f"/data/spawned-{number}" for number in range(600)]
    assert len(list(lab.write.spawn_map(paths, paths).iter())) == len(paths)
    assert lab.other.remote("out = len(list(Path('/data').glob('spawned-*')))") == len(paths)


def test_a_generators_value_comes_after_its_file(lab):
    for number in lab.count.remote_gen(3):
        assert stored(lab.volume, f"value-{number}") == b"there"


def test_a_function_and_its_calls_see_each_others_files(lab):
    assert [lab.drive.remote(number) for number in (1, 2, 3)] == ["1", "2", "3"]


@pytest.mark.parametrize(
    "change",
    [
        "Path('/data/deep/er/file').write_text('{}')",
        "kept['file'].seek(0); kept['file'].write(b'{}')",
        "kept['map'][:] = b'{}'",
        "os.rename('/data/deep', '/data/away'); os.rename('/data/away', '/data/deep')\n"
        "Path('/data/deep/er/file').write_text('{}')",
    ],
    ids=["by its name", "held open", "mapped", "in a moved directory"],
)
def test_every_kind_of_write_is_committed_before_the_result(lab, change):
    lab.run.remote(
        "os.makedirs('/data/deep/er', 0o755, True); open('/data/deep/er/file', 'w').write('0')"
    )
    if "kept" in change:
        lab.run.remote(
            "import mmap; kept['file'] = open('/data/deep/er/file', 'r+b', 0)\n"
            "kept['map'] = mmap.mmap(kept['file'].fileno(), 1)"
        )
    try:
        for number in "123":
            for _ in range(3):  # They let the layer come to rest.
                lab.run.remote("")
            lab.run.remote(change.replace("{}", number))
            assert stored(lab.volume, "deep/er/file") == number.encode()
    finally:
        lab.run.remote("kept.clear()")


def test_a_container_that_holds_an_outdated_file_open_for_writing_is_replaced(lab):
    look = "out = Path('/data/held').read_text(), os.environ['HOSTD_CONTAINER_ID']"
    put(lab.volume, "held", b"old")
    _, first = lab.other.remote(f"kept['file'] = open('/data/held', 'r+'); {look}")
    put(lab.volume, "held", b"new")
    text, second = lab.other.remote(look)
    assert (text, second != first) == ("new", True)


def test_an_input_that_would_replace_an_unseen_write_fails_and_its_container_goes_on(lab):
    put(lab.volume, "counter", b"0")
    with hostd.Queue.ephemeral() as begun, hostd.Queue.ephemeral() as go:
        call = lab.run.spawn(
            "import hostd; seen = int(Path('/data/counter').read_text())\n"
            f"hostd.Queue.from_id('{begun.object_id}').put(None)\n"
            f"hostd.Queue.from_id('{go.object_id}').get()\n"
            "Path('/data/counter').write_text(str(seen + 10))"
        )
        begun.get(timeout=DEADLINE_S)
        lab.other.remote("Path('/data/counter').write_text('1')")
        go.put(None)
        with pytest.raises(ConflictError, match="counter"):
            call.get(timeout=DEADLINE_S)
    assert lab.run.remote("out = Path('/data/counter').read_text()") == "1"


@pytest.mark.parametrize("size", [1, LARGE])
def test_a_web_request_reads_what_was_written_and_commits_before_it_answers(lab, size):
    def ask(body=None):
        with urllib.request.urlopen(lab.site.get_web_url(), body, DEADLINE_S) as answer:
            return answer.read()

    for letter in (b"a", b"b", b"c"):
        assert ask(letter * size) == stored(lab.volume, "page") == letter * size
        put(lab.volume, "page", letter.upper())
        assert ask() == letter.upper()


@pytest.fixture(params=["runc", "gvisor"])
def box(lab, request):
    if request.param == "gvisor" and shutil.which("runsc") is None:
        pytest.skip("not here: gVisor is not installed")
    volumes = {"/data": lab.volume}
    with hostd.Sandbox.create(volumes=volumes, workdir="/data", isolation=request.param) as made:
        yield made


def test_a_sandboxs_command_counts_as_an_input(lab, box):
    for number in "123":
        put(lab.volume, "in", number.encode() * 20_000)
        assert box.exec("cp", "in", "out").wait() == 0
        assert lab.read.remote("/data/out")[0] == number * 20_000
        put(lab.volume, "in", number.encode())
        assert box.filesystem.read_text("/data/in") == number
        box.filesystem.write_text(number, "/data/out")
        assert stored(lab.volume, "out") == number.encode()


def test_a_program_that_goes_on_running_gets_new_files_with_others_open(lab, box):
    name = f"go-{time.time_ns()}"
    script = f"exec 3> own; echo open; until [ -e {name} ]; do sleep 0.05; done; cat {name}"
    waiting = box.exec("sh", "-c", script, timeout=DEADLINE_S)
    assert next(waiting.stdout) == "open\n"
    put(lab.volume, name, b"now")
    assert (list(waiting.stdout), waiting.wait()) == (["now"], 0)
