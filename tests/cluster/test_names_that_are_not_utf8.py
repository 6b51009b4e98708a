"""Names that are not UTF-8 pass every route, and stay apart from names that look like them."""

import json
import os
import subprocess

import pytest

from tests.support.backups import back_up
from tests.support.exports import run_export
from tests.support.small_lab import SmallLab

pytestmark = [pytest.mark.cluster, pytest.mark.root]

WRITES = r"""
latin=$(printf 'caf\351'); mkdir "d$latin"
printf latin >"$latin"; printf literal >'caf\xe9'; printf utf8 >café; printf inner >"d$latin/$latin"
ln -s "$latin" link
"""
FILES = {
    b"caf\xe9": b"latin",
    b"caf\\xe9": b"literal",
    "café".encode(): b"utf8",
    b"dcaf\xe9/caf\xe9": b"inner",
    b"link": b"-> caf\xe9",
}


@pytest.fixture(scope="module")
def lab():
    with SmallLab(1) as running:
        yield running


@pytest.fixture(scope="module")
def job(lab):
    """A job that has written the files into its directory, and into the volume ``photos``."""
    lab.ctl("volume", "create", "photos")
    name = lab.job(1, f"{WRITES}cd /v{WRITES}", "--volume", "photos:/v").split()[0]
    lab.ctl("attach", name)
    return name


def files_in(top):
    found = (each for each in top.rglob("*") if not each.is_dir())
    return {
        bytes(each.relative_to(top)): (
            b"-> " + bytes(each.readlink()) if each.is_symlink() else each.read_bytes()
        )
        for each in found
    }


def listed(lab, volume, *words):
    items = json.loads(lab.ctl("-o", "json", "volume", "ls", volume, *words))["items"]
    return sorted(each["path"] for each in items)


@pytest.mark.usefixtures("job")
def test_a_listing_spells_each_name_differently(lab):
    assert listed(lab, "photos") == [r"caf\x5cxe9", r"caf\xe9", "café", r"dcaf\xe9", "link"]


@pytest.mark.usefixtures("job")
def test_each_page_of_a_listing_goes_on_after_such_a_name(lab):
    volume = json.loads(lab.ctl("-o", "json", "volume", "show", "photos"))["id"]
    paths, cursor = [], ""
    for _ in range(len(FILES) + 1):
        page = lab.api("GET", f"/volumes/{volume}/files?recursive=1&limit=1&cursor={cursor}")
        paths, cursor = [*paths, page["items"][0]["path"]], page["next_cursor"]

    assert (sorted(paths), cursor) == (listed(lab, "photos", "-r"), None)


@pytest.mark.usefixtures("job")
def test_volume_get_writes_the_original_names(lab, tmp_path):
    lab.ctl("volume", "get", "photos", "/", tmp_path / "got")

    assert files_in(tmp_path / "got") == FILES


@pytest.mark.usefixtures("job")
@pytest.mark.parametrize(
    ("path", "content"), [(r"caf\xe9", "latin"), ("caf\udce9", "latin"), (r"caf\x5cxe9", "literal")]
)
def test_one_file_is_named_by_its_spelling_or_its_bytes(lab, path, content):
    assert lab.ctl("volume", "get", "photos", path, "-") == content


def test_job_get_writes_the_original_names(lab, job, tmp_path):
    lab.ctl("job", "get", job, "--to", tmp_path)

    assert files_in(tmp_path) == FILES


def test_a_later_job_gets_the_original_names_as_its_input(lab, job):
    script = r"""cd /in; cat "$(printf 'caf\351')" 'caf\xe9' link"""

    assert "latinliterallatin" in lab.job(1, script, "--input", f"{job}:/in", "--wait")


def test_put_keeps_the_names_and_rm_removes_only_one(lab, tmp_path):
    (top := tmp_path / "top").mkdir()
    subprocess.run(["sh", "-c", WRITES], cwd=top, check=True, timeout=60)
    (top / "large\udce9").write_bytes(large := os.urandom(20 << 20))  # Its digest is remembered.
    lab.ctl("volume", "create", "sent")
    lab.ctl("volume", "put", "sent", top, "/top")
    lab.ctl("volume", "put", "sent", top / "caf\\xe9", "/single/")

    lab.ctl("volume", "rm", "sent", "top/dcaf\udce9/caf\udce9")
    lab.ctl("volume", "rm", "sent", r"top/caf\x5cxe9")

    lab.ctl("volume", "get", "sent", "/", tmp_path / "got")
    kept = {name: FILES[name] for name in (b"caf\xe9", "café".encode(), b"link")}
    assert files_in(tmp_path / "got/top") == {**kept, b"large\xe9": large}
    assert files_in(tmp_path / "got/single") == {b"caf\\xe9": b"literal"}


def test_an_export_merges_no_files(lab, job, tmp_path):
    (tmp_path / "passphrase").write_text("correct horse battery staple")
    back_up(lab.host(1), tmp_path, "backup")

    done = run_export(tmp_path / "backup", "--job", job, "--to", tmp_path / "out")

    assert done.returncode == 0, done.stderr
    (files,) = (tmp_path / "out").rglob("files")
    assert files_in(files) == FILES
