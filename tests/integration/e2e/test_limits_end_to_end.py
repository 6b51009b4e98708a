"""Each input, just below its limit and far beyond it, to a daemon under a cap on memory."""

import re
import subprocess

import pytest

from hostd.build import tar
from hostd.build.placing import UNPACKED_NAMES_MAX
from hostd.shared import limits
from scripts.reference.limits import declared
from tests.daemon_process import shared_data_dir
from tests.support import limit_trials
from tests.support.capped_daemon import MIB, CappedDaemon, Refusal, memory_cgroup
from tests.support.limit_trials import BOX, CAP_BYTES, TRIALS
from tests.support.small_lab import busybox_root

pytestmark = [pytest.mark.root, pytest.mark.real_start, pytest.mark.timeout(1_800)]
PEAK_BYTES_MAX = 500 * MIB
LIMITS = {each.name: each for each in declared()}


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    root = busybox_root(tmp_path_factory.mktemp("box"))
    box = subprocess.check_output(["tar", "-C", root, "-c", "."])
    with memory_cgroup() as cap, CappedDaemon(shared_data_dir(), cap, CAP_BYTES) as started:
        started.box_id = started.send("POST", f"/images/import?name={BOX}", box)["items"][0]["id"]
        yield started


def trials(side):
    for name, trial in TRIALS.items():
        marks = [pytest.mark.long] if side in trial.long else []
        yield pytest.param(trial, id=name, marks=marks)


def check_peak(daemon):
    print(f"the daemon's peak: {daemon.peak_bytes() // MIB} MiB")
    assert daemon.peak_bytes() < PEAK_BYTES_MAX


def test_every_limit_has_a_trial():
    assert {each.limit for each in TRIALS.values()} == set(LIMITS)


@pytest.mark.parametrize("trial", [*trials("below")])
def test_an_input_just_below_its_limit_is_accepted(daemon, trial, tmp_path):
    daemon.begin_measuring(trial.cap_bytes)
    trial.send(daemon, LIMITS[trial.limit].amount, tmp_path)
    check_peak(daemon)


@pytest.mark.parametrize("trial", [*trials("beyond")])
def test_an_input_far_beyond_its_limit_is_refused_by_name(daemon, trial, tmp_path):
    limit = LIMITS[trial.limit]
    spellings = {f"{limit.amount}", f"{limit.amount:,}", limit.spelled}
    spellings |= {f"{limit.amount >> 20} MiB", f"{limit.amount >> 30} GiB"} - {"0 MiB", "0 GiB"}
    daemon.begin_measuring(CAP_BYTES)
    with pytest.raises(Refusal, match=rf"\b({'|'.join(map(re.escape, spellings))})\b"):
        trial.send(daemon, trial.far, tmp_path)
    check_peak(daemon)


def test_a_small_archive_that_needs_too_much_memory_fails_alone(daemon):
    daemon.begin_measuring(CAP_BYTES)
    with pytest.raises(Refusal, match="needs more memory than the limit of 768 MiB"):
        limit_trials.import_files(daemon, limit_trials.deep_paths(limits.IMAGE_NAMES_MAX))
    limit_trials.import_images(daemon)
    check_peak(daemon)


def test_a_small_archive_that_needs_too_much_memory_fails_only_its_build(daemon):
    daemon.begin_measuring(CAP_BYTES)
    with pytest.raises(Refusal, match="needs more memory than the limit of 768 MiB"):
        limit_trials.add(daemon, limit_trials.deep_paths(limits.IMAGE_NAMES_MAX))
    check_peak(daemon)


def test_the_steps_around_a_large_archive_keep_their_files(daemon, tmp_path):
    members = [*limit_trials.deep_paths(UNPACKED_NAMES_MAX), limit_trials.member(b"f", b"added ")]
    (tmp_path / "a.tar").write_bytes(b"".join(limit_trials.archive(members)))
    (tmp_path / "note").write_text("copied ")
    (tmp_path / "Dockerfile").write_text(
        f"FROM {BOX}\nCOPY note /before\nADD --chown=7 a.tar note /a/\nENV LAST=set\n"
        "RUN echo $(cat /before /a/f /a/note) $LAST $(stat -c %u /a/f /a/note) >/seen\n"
        'RUN test "$(cat /seen)" = "copied added copied set 7 7"\n'
    )
    daemon.begin_measuring(CAP_BYTES)
    daemon.run("build", ".", cwd=tmp_path)
    check_peak(daemon)


@pytest.mark.long
def test_a_million_files_are_copied_removed_and_restored(daemon):
    """The size is the subject, so this takes about a minute of processor time."""
    daemon.begin_measuring(CAP_BYTES)
    files = limit_trials.links(f"million/{n // 1_000}/{n}" for n in range(62_500))
    volume = limit_trials.upload(daemon, files)
    for number in range(4):
        limit_trials.copy(daemon, volume, ["million"], f"million/half-{number}")
        check_peak(daemon)
    limit_trials.copy(daemon, volume, ["million"], "copy")
    check_peak(daemon)
    daemon.send("POST", f"/volumes/{volume}/remove", {"path": "million", "recursive": True})
    check_peak(daemon)
    daemon.send("POST", f"/volumes/{volume}/restore", {"version": 6})
    for top in ("million", "copy"):
        listing = daemon.send("GET", f"/volumes/{volume}/files?path={top}/half-3/half-2/7", None)
        assert len(listing["items"]) == 1_000
    check_peak(daemon)


@pytest.mark.long
def test_an_image_of_a_million_files_is_exported(daemon, tmp_path):
    daemon.begin_measuring(CAP_BYTES * 2)
    image = limit_trials.add(daemon, limit_trials.empty_files(1_000_000))
    daemon.run("image", "export", image, str(archive := tmp_path / "image.tar"))
    assert archive.stat().st_size > 1_000_000 * tar.BLOCK
    archive.unlink()
    check_peak(daemon)
