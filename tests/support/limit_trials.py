"""For each limit of ``hostd/shared/limits.py``, the ways to send an input of a given amount.

A trial gets a ``CappedDaemon``, the amount and an empty directory. It raises Refusal, or returns
when the input has been accepted.
"""

import hashlib
import itertools
import json
import lzma
import os
import subprocess
import sys
import uuid
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import zstandard

from hostd.build import tar
from hostd.shared import limits
from tests.cluster.lab import wait_for
from tests.support.capped_daemon import MIB, Refusal

CAP_BYTES = 1_536 * MIB
BOX = "box"
"""The name of a tiny image that the daemon has."""


class Trial(NamedTuple):
    limit: str
    send: Callable
    far: int
    """An amount that is far beyond the limit."""
    long: tuple[str, ...]
    """Those of "below" and "beyond" that take too long for every run."""
    cap_bytes: int
    """The cap under which an input just below the limit must be accepted."""


TRIALS: dict[str, Trial] = {}


def trial(limit, *, times=10, long=(), cap_bytes=CAP_BYTES):
    def register(send):
        far = int(getattr(limits, limit) * times)
        TRIALS[send.__name__] = Trial(limit, send, far, long, cap_bytes)
        return send

    return register


def padding(size, byte=b" "):
    return itertools.chain(itertools.repeat(byte * MIB, size // MIB), [byte * (size % MIB)])


def unless_refused_for(reason, send, *arguments, **headers):
    """Send what passes the checks of its size, but must then fail for another reason."""
    try:
        send(*arguments, **headers)
    except Refusal as refusal:
        if reason not in str(refusal):
            raise


# --- requests -------------------------------------------------------------------------------------


def check_job(daemon, **fields):
    job = {"name": "trial", "image_id": daemon.box_id, "command": ["true"], **fields}
    daemon.send("POST", "/jobs?dry_run=1", job)


@trial("JSON_BODY_BYTES_MAX")
def padded_body(daemon, amount, _):
    text = b'{"digests":[]}'
    daemon.send("POST", "/blobs/missing", itertools.chain([text], padding(amount - len(text))))


@trial("PUBLIC_BODY_BYTES_MAX", times=1_000)
def body_without_a_credential(daemon, amount, _):
    body = b"{}".ljust(amount)
    unless_refused_for("missing", daemon.send, "POST", "/invitations/accept", body)


@trial("BODY_VALUES_MAX", times=2)
def many_values(daemon, amount, _):
    check_job(daemon, source=[{"path": "/d", "kind": "dir", "mode": 1}] * (amount // 7 - 10))


@trial("BODY_LISTS_MAX", times=1.5)
def many_maps(daemon, amount, _):
    check_job(daemon, source=[{"path": "/f"}] * (amount - 10))


@trial("BODY_DEPTH_MAX", times=400)
def nested_lists(daemon, amount, _):
    body = b'{"digests":%b}' % (b"[" * (amount - 1) + b"]" * (amount - 1))
    unless_refused_for("Expected `str`", daemon.send, "POST", "/blobs/missing", body)


@trial("TEXT_CHARS_MAX")
def long_text(daemon, amount, _):
    unless_refused_for("not_found", lambda: check_job(daemon, image_id="i" * amount))


def new_volume(daemon):
    wanted = {"kind": "volume", "name": f"v-{uuid.uuid4().hex}", "create": "new"}
    return daemon.send("POST", "/objects", wanted)["id"]


def links(paths):
    return [{"path": path, "kind": "symlink", "target": "t"} for path in paths]


def upload(daemon, files, volume=None, **fields):
    volume = volume or new_volume(daemon)
    daemon.send("POST", f"/volumes/{volume}/upload", {"files": files, **fields})
    return volume


def copy(daemon, volume, sources, target):
    wanted = {"sources": sources, "target": target, "recursive": True}
    daemon.send("POST", f"/volumes/{volume}/copy", wanted)


@trial("PATH_CHARS_MAX", times=1_000)
def long_path(daemon, amount, _):
    upload(daemon, links([(("n" * 199 + "/") * (amount // 200 + 1))[:amount]]))


@trial("BODY_DIRECTORIES_MAX", long=("below",))
def many_directories(daemon, amount, _):
    upload(daemon, links(f"{number}/" + "d/" * 99 + "l" for number in range(amount // 100 - 1)))


# --- files ----------------------------------------------------------------------------------------


@trial("TREE_DEPTH_MAX", times=6)
def deep_upload(daemon, amount, _):
    upload(daemon, links(["d/" * amount + "l"]))


@trial("TREE_DEPTH_MAX", times=6)
def deep_upload_of_a_directory(daemon, amount, _):
    upload(daemon, links(["d/" * (amount - 1) + "l"]), tree={"directory": "top", "times_ns": [1]})


@trial("TREE_DEPTH_MAX", times=6)
def deep_upload_through_a_link(daemon, amount, _):
    volume = upload(daemon, [{"path": "in", "kind": "symlink", "target": "d/" * amount}])
    upload(daemon, links(["in/l"]), volume)


@trial("TREE_DEPTH_MAX", times=6)
def deep_copy(daemon, amount, _):
    volume = upload(daemon, links(["s/" * 200 + "l"]))
    copy(daemon, volume, ["s"], "d/" * (amount - 200))


@trial("TREE_DEPTH_MAX", times=6)
def deep_source_of_a_job(daemon, amount, _):
    job = {"name": "deep", "image_id": daemon.box_id, "command": ["true"]}
    job |= {"source": links(["/d" * amount + "/l"]), "begin_at_us": 4 * 10**15}
    daemon.send("POST", "/jobs", job)


@trial("TREE_DEPTH_MAX", times=6)
def deep_archive(daemon, amount, _):
    import_files(daemon, [member(b"d/" * amount + b"f")])


@trial("TREE_DEPTH_MAX", times=6)
def deep_working_directory(daemon, amount, _):
    build(daemon, "WORKDIR " + "/d" * amount)


def deep_directories(top, amount):
    return f"cd {top}; mkdir -p {'d/' * amount}"


@trial("TREE_DEPTH_MAX", times=6)
def deep_build_step(daemon, amount, _):
    build(daemon, "RUN " + deep_directories("/", amount))


def run_job(daemon, directory, line, *options):
    """Run a job to its end, and return its id and the reason of its failure, if it has failed."""
    job = daemon.run("-q", "submit", "--image", BOX, *options, "sh", "-c", line, cwd=directory)
    show = partial(daemon.send, "GET", f"/jobs/{job.strip()}", None)
    wait_for("the job has ended", lambda: show()["ended_at_us"])
    shown = show()
    assert len(shown["attempts"]) == 1
    return job.strip(), "" if shown["state"] == "succeeded" else shown["reason"]


@trial("TREE_DEPTH_MAX", times=6)
def deep_files_in_a_volume(daemon, amount, directory):
    volume = f"deep-{amount}"
    daemon.run("volume", "create", volume)
    line = "echo trained >/out/model; " + deep_directories("/out", amount)
    _, reason = run_job(daemon, directory, line, "--retries=2", "--volume", f"{volume}:/out")
    assert "model" in daemon.run("volume", "ls", volume)
    if reason:
        raise Refusal(reason)


@trial("TREE_DEPTH_MAX", times=6)
def deep_files_of_a_job(daemon, amount, directory):
    depth = "$(pwd | tr -cd / | wc -c)"
    line = f"echo trained >model; mkdir -p $(printf 'd/%.0s' $(seq $(({amount} - {depth}))))"
    job, reason = run_job(daemon, directory, line, "--retries=2")
    assert "model" in daemon.hostctl("job", "get", job, "--list").stdout
    if reason:
        raise Refusal(reason)


def submit(daemon, directory, *options):
    daemon.run("submit", "--image", BOX, "--begin", "2100-01-01", *options, "true", cwd=directory)


@trial("SOURCE_FILES_MAX", times=1.1, long=("below", "beyond"))
def many_source_files(daemon, amount, directory):
    for number in range(amount):  # A link costs the disk much less than an inode.
        if number % 10_000 == 0:
            os.mknod(first := directory / f"{number}.py")
        else:
            os.link(first, directory / f"{number}.py")
    submit(daemon, directory)


@trial("TEXT_FILE_BYTES_MAX", times=100)
def large_ignore_file(daemon, amount, directory):
    with (directory / ".hostdignore").open("wb") as file:
        file.write(b".hostdignore\n#")
        file.writelines(padding(min(amount, limits.TEXT_FILE_BYTES_MAX) - file.tell(), b"x"))
        file.truncate(amount)
    submit(daemon, directory)


@trial("IGNORE_PATTERNS_MAX", times=100)
def many_ignore_patterns(daemon, amount, directory):
    (directory / ".hostdignore").write_text("".join(f"/{n}\n" for n in range(amount)))
    submit(daemon, directory)


@trial("FILE_BYTES_MAX")
def announced_file(daemon, amount, _):
    """No test has a disk for such a file, so within the limit it is refused for lack of room."""
    path = f"/blobs/sha256:{'0' * 64}"
    unless_refused_for("full", daemon.send, "PUT", path, b"", **{"Content-Length": str(amount)})


@trial("VOLUME_BYTES_MAX", times=1.2, long=("below", "beyond"))
def one_file_under_many_names(daemon, amount, _):
    data = bytes(128 * MIB)
    digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
    daemon.send("PUT", f"/blobs/{digest}", data)
    file = {"digest": digest, "size_bytes": len(data)}
    upload(daemon, [{"path": f"{n // 1_000}/{n}", **file} for n in range(amount // len(data))])


@trial("VOLUME_NAMES_MAX", long=("below",), cap_bytes=4 << 30)
def many_copies(daemon, amount, _):
    """Within the limit each copy doubles the volume, and beyond it one request asks for all.

    Making 4,000,000 names takes about two minutes of processor time, however it is done.
    """
    doublings = 7
    each = limits.VOLUME_NAMES_MAX >> doublings
    volume = upload(daemon, links(f"s/{n % 32}/{n}" for n in range(each - 33)))
    if amount > limits.VOLUME_NAMES_MAX:
        copy(daemon, volume, ["s"] * min(amount // each, 1_000), "copies/")
    for number in range(doublings):
        copy(daemon, volume, ["s"], f"s/half-{number}")


# --- jobs and functions ---------------------------------------------------------------------------


@trial("ARRAY_TASKS_MAX", times=1_000)
def large_array(daemon, amount, _):
    check_job(daemon, array=f"1-{amount}")


@trial("SWEEP_TASKS_MAX", times=100)
def long_table(daemon, amount, directory):
    (table := directory.with_suffix(".csv")).write_text("name\n" + "value\n" * amount)
    submit(daemon, directory, "--each", str(table))


@trial("SWEEP_TASKS_MAX", times=100)
def many_rows(daemon, amount, _):
    check_job(daemon, each={"names": ["a"], "rows": [["1"]] * min(amount, 900_000)})


@trial("SWEEP_NAMES_MAX", times=1_000)
def wide_table(daemon, amount, directory):
    header = ",".join(f"name{number}" for number in range(amount))
    (table := directory.with_suffix(".csv")).write_text(f"{header}\n{'1,' * amount}\n")
    submit(daemon, directory, "--each", str(table))


@trial("SWEEP_VALUE_CHARS_MAX", times=10)
def long_cell(daemon, amount, directory):
    (table := directory.with_suffix(".csv")).write_text(f"name,long\n1,{'v' * amount}\n")
    submit(daemon, directory, "--each", str(table))


@trial("SWEEP_CHARS_MAX")
def long_values(daemon, amount, _):
    check_job(daemon, each={"names": ["a"], "rows": [["v" * 999]] * (amount // 1_000)})


@trial("DEPENDENCIES_MAX", times=3)
def many_dependencies(daemon, amount, _):
    check_job(daemon, dependency=",".join(["singleton"] * amount))


@trial("PROGRAM_CHARS_MAX")
def long_command(daemon, amount, _):
    check_job(daemon, command=["w" * 1_000] * (amount // 1_000))


@trial("NODES_MAX")
def large_gang(daemon, amount, _):
    unless_refused_for("no_capacity", lambda: check_job(daemon, nodes=amount))


@trial("ATTACHED_MAX", times=1_000)
def many_mounts(daemon, amount, _):
    mount = {"kind": "volume", "volume_id": new_volume(daemon)}
    check_job(daemon, mounts=[{"path": f"/m{number}", **mount} for number in range(amount)])


@trial("SECRET_BYTES_MAX", times=100)
def large_secret(daemon, amount, _):
    env = {f"K{number:07}": "v" * 1_016 for number in range(amount // 1_024)}
    daemon.send("PUT", "/secrets", {"name": "large", "mode": "replace", "env": env})


@trial("CRON_CHARS_MAX", times=1_000)
def long_cron_line(daemon, amount, _):
    check_job(daemon, schedule={"cron": "1," * ((amount - 10) // 2) + "10 * * * *"})


CALLER = """
import sys, hostd
app = hostd.App("payload")

@app.function(serialized=True, memory=1024)
def size(data):
    return len(data)

with app.run():
    assert size.remote(bytes(int(sys.argv[1]))) == int(sys.argv[1])
"""


@trial("PAYLOAD_BYTES_MAX", times=2, long=("below", "beyond"))
def large_argument(daemon, amount, directory):
    command = [sys.executable, "-c", CALLER, str(amount - 1_000)]
    done = subprocess.run(
        command, env=daemon.environ, cwd=directory, capture_output=True, text=True, timeout=900
    )
    if done.returncode:
        raise Refusal(done.stderr)


# --- images ---------------------------------------------------------------------------------------


def build(daemon, text, context=()):
    step = {"op": "dockerfile", "text": f"FROM {BOX}\n{text}\n", "context": list(context)}
    return daemon.send("POST", "/builds", {"recipe": {"steps": [step]}}).get("image_id")


@trial("INSTRUCTIONS_MAX", times=100)
def many_instructions(daemon, amount, _):
    build(daemon, "ENV A=b\n" * (amount - 1))


@trial("INSTRUCTION_CHARS_MAX", times=3)
def long_instruction(daemon, amount, _):
    build(daemon, "CMD " + "x" * (amount - 5))


@trial("EXPANDED_CHARS_MAX", times=1_000)
def growing_variable(daemon, amount, _):
    build(daemon, f"ARG A={'x' * 1_024}\nARG B={'$A' * (amount // 1_024)}")


@trial("EXPANSION_DEPTH_MAX", times=500)
def nested_variables(daemon, amount, _):
    build(daemon, "ENV B=" + "${A:-" * amount + "}" * amount)


def member(name, data=b"", **fields):
    return tar.header(tar.Member(name=name, size=len(data), **fields)) + tar.padded(data)


def archive(members):
    """Yield an archive in pieces of many members."""
    yield from map(b"".join, itertools.batched(members, 1_000, strict=False))
    yield tar.END


def import_files(daemon, members):
    daemon.send("POST", "/images/import", archive(members))


def import_images(daemon, *, images=1, layers=1, more=()):
    manifest = [{"Config": "config.json", "Layers": ["layer.tar"] * layers}] * images
    own = [
        member(b"manifest.json", json.dumps(manifest).encode()),
        member(b"config.json", b'{"rootfs":{}}'),
        member(b"layer.tar", member(b"file") + tar.END),
    ]
    daemon.send("POST", "/images/import", itertools.chain(own, more, [tar.END]))


@trial("IMAGE_LAYERS_MAX", times=100)
def many_layers(daemon, amount, _):
    import_images(daemon, layers=amount)


@trial("ARCHIVE_MEMBERS_MAX")
def many_members(daemon, amount, _):
    import_images(daemon, more=(member(b"%d" % number) for number in range(amount - 3)))


@trial("ARCHIVE_IMAGES_MAX", times=100, long=("below",))
def many_images(daemon, amount, _):
    import_images(daemon, images=amount)


@trial("ARCHIVE_JSON_BYTES_MAX")
def many_configurations(daemon, amount, _):
    text = b"{}".ljust(MIB)
    import_images(daemon, more=(member(b"%d" % n, text) for n in range(amount // MIB - 1)))


def empty_files(amount):
    """Yield members that make so many names, in directories of a thousand."""
    return (member(b"%d/%d" % (n // 999, n)) for n in range(amount // 1_000 * 999))


def deep_paths(amount):
    """Yield a few members whose paths lead through so many directories."""
    return (member(b"%d/" % n + b"d/" * 248 + b"f") for n in range(amount // 250))


def attributes(amount):
    """Yield members whose extended attributes have almost so many bytes."""
    xattrs = {b"user.a": b"v" * 60_000}
    return (member(b"%d" % n, xattrs=xattrs) for n in range(amount // 60_020))


@trial("IMAGE_NAMES_MAX", times=2, long=("below", "beyond"), cap_bytes=4 << 30)
def many_names(daemon, amount, _):
    """Writing and reading 2,000,000 headers takes about two minutes of processor time."""
    import_files(daemon, empty_files(amount))


@trial("IMAGE_LISTING_BYTES_MAX", times=4, long=("below", "beyond"), cap_bytes=4 << 30)
def many_attributes(daemon, amount, _):
    import_files(daemon, attributes(amount))


def add(daemon, members):
    packer = zstandard.ZstdCompressor(level=1).compressobj()
    data = b"".join(map(packer.compress, archive(members))) + packer.flush()
    digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
    daemon.send("PUT", f"/blobs/{digest}", data)
    return build(
        daemon, "ADD a.tar /a/", [{"path": "a.tar", "digest": digest, "size_bytes": len(data)}]
    )


@trial("IMAGE_NAMES_MAX", times=1.1, long=("below", "beyond"), cap_bytes=4 << 30)
def many_added_files(daemon, amount, _):
    """This is as slow as ``many_names``, and shows that placing the files fits the pool too."""
    add(daemon, empty_files(amount - 2_000))  # The base image has names too.


def file_of(pieces, size):
    yield tar.header(tar.Member(name=b"file", size=size))
    yield from pieces
    yield tar.END


@trial("COMPRESSION_RATIO_MAX", long=("below", "beyond"))
def compressed_zeros(daemon, amount, _):
    count = 1_100
    pieces = (os.urandom(MIB // amount).ljust(MIB, b"\0") for _ in range(count))
    frames = map(zstandard.ZstdCompressor(level=1).compress, file_of(pieces, count * MIB))
    daemon.send("POST", "/images/import", frames)


@trial("COMPRESSION_WINDOW_BYTES_MAX", times=8)
def window_of_zstd(daemon, amount, _):
    parameters = zstandard.ZstdCompressionParameters(window_log=amount.bit_length() - 1)
    stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
    daemon.send("POST", "/images/import", stream.compress(member(b"f") + tar.END) + stream.flush())


@trial("COMPRESSION_WINDOW_BYTES_MAX", times=2)
def dictionary_of_xz(daemon, amount, _):
    filters = [{"id": lzma.FILTER_LZMA2, "preset": 0, "dict_size": amount}]
    daemon.send("POST", "/images/import", lzma.compress(member(b"f") + tar.END, filters=filters))


@trial("HOLE_BYTES_MAX", times=1_000, long=("below",))
def sparse_file(daemon, amount, _):
    records = (b"GNU.sparse.size=%d\n" % amount, b"GNU.sparse.map=%d,0\n" % amount)
    extension = b"".join(b"%d %b" % (len(each) + 3, each) for each in records)
    import_files(daemon, [member(b"pax", extension, kind=ord("x")), member(b"holes")])
