"""Which of a volume's versions the limit of its history drops."""

import pytest
from blake3 import blake3

from hostd.control.storage.history_limit import beyond_limit
from hostd.fs import CAS, ImageStore, Tree, directory
from hostd.fs.tree import blob_file
from hostd.model import ImageConfig
from hostd.store.files.history_limit import StoredVersion


def dropped(top, contents, spared=(), of_clients=(), drafts=()):
    """Each content is a version from 1 on, and gives the MiB of its data by their names.

    Data of one name have the same blobs. Only the indexes are stored, which needs small files.
    """
    images = ImageStore(CAS(top / "cas"), top / "images")
    versions = []
    for number, files in enumerate(contents, 1):
        names = [f"{e}.{at}".encode() for e, mib in files.items() for at in range(0, mib, 10)]
        children = {e: blob_file(f"blake3:{blake3(e).hexdigest()}", 10 << 20) for e in names}
        image = images.save(Tree(directory(children=children)), ImageConfig(), sync=False)
        kinds = (number in each for each in (spared, of_clients, drafts))
        versions.append(StoredVersion(number, image, sum(files.values()) << 20, *kinds))
    return beyond_limit(images, versions[::-1])


def oldest_kept(top, contents, spared=()):
    found = dropped(top, contents, spared)
    assert found == tuple(range(1, len(found) + 1))
    return len(found) + 1 if found else None


def checkpoints(count, mib=100):
    return [{f"step-{step}": mib} for step in range(count)]


LAST = {"last": 110}
"""As the largest version, it allows the earlier ones 330 MiB."""


@pytest.mark.parametrize(("earlier", "kept"), [(1, None), (3, None), (4, 2), (9, 7)])
def test_the_earlier_versions_keep_three_times_the_largest(tmp_path, earlier, kept):
    assert oldest_kept(tmp_path, [*checkpoints(earlier), LAST]) == kept


def test_a_small_volume_keeps_128_mib(tmp_path):
    assert oldest_kept(tmp_path, checkpoints(20, mib=10)) == 20 - 12


def test_deleting_all_files_does_not_lower_the_limit(tmp_path):
    assert oldest_kept(tmp_path, [*checkpoints(3), LAST, {}]) == 2


def test_a_file_that_the_newest_version_has_costs_nothing(tmp_path):
    contents = [{"data": 100, **each} for each in checkpoints(30, mib=10)]
    assert oldest_kept(tmp_path, contents) is None


def test_a_spared_version_does_not_count(tmp_path):
    assert oldest_kept(tmp_path, [*checkpoints(5), LAST], spared={4}) == 2


def test_a_file_that_a_spared_version_has_costs_nothing(tmp_path):
    read = {"read": 100}
    assert oldest_kept(tmp_path, [read, *checkpoints(3), read, LAST], spared={1}) is None


def test_drafts_go_first_and_the_versions_of_clients_last(tmp_path):
    contents = [*checkpoints(7), LAST]
    assert dropped(tmp_path, contents, of_clients={1}, drafts={4, 5, 6, 7}) == (2, 4, 5, 6)
