"""A volume's page works as a file manager does."""

import hashlib
import os
import random

import pytest
from playwright.sync_api import expect

from tests.browser import act
from tests.support.flaky_network import FlakyNetwork
from tests.support.ui_actions import Things


@pytest.fixture
def things(host, tmp_path):
    return Things(host, tmp_path)


def contents(things, volume):
    listed = things.ask("GET", f"{volume}/files?recursive=1")["items"]
    return {
        each["path"].lstrip("/"): each["type"] == "file"
        and things.host.client().read(f"/api/v1{volume}/content?path={each['path']}")
        for each in listed
    }


def button(page, text):
    return page.get_by_role("button", name=text, exact=True)


@pytest.fixture
def folder(tmp_path):
    (top := tmp_path / "set" / "sub").mkdir(parents=True)
    (top / "large.bin").write_bytes(os.urandom(3 << 20))
    (top / "empty").touch()
    (top.parent / "small.bin").write_bytes(b"\0\n\xff")
    return top.parent


def test_a_folder_is_uploaded_as_one_version_and_back_leaves_a_subfolder(tab, things, folder):
    page = tab().open(volume := f"/volumes/{things.object('volume')}")
    page.get_by_label("Upload a folder").set_input_files(folder)
    expect(page.get_by_text("3 uploaded")).to_be_visible()
    assert contents(things, volume) == {
        str(each.relative_to(folder.parent)): each.is_file() and each.read_bytes()
        for each in (folder, *folder.rglob("*"))
    }
    assert len(things.ask("GET", f"{volume}/versions")["items"]) == 1
    button(page, "set/").click()
    button(page, "sub/").click()
    expect(button(page, "large.bin")).to_be_visible()
    page.go_back()
    expect(button(page, "small.bin")).to_be_visible()


def test_a_dropped_folder_keeps_its_empty_folders_and_the_files_after_it(tab, things, folder):
    (folder / "nothing").mkdir()
    (last := folder.parent / "last.txt").write_text("last")
    one = tab()
    page = one.open(volume := f"/volumes/{things.object('volume')}")
    box = page.locator(".drop-place .empty").bounding_box()
    data = {"items": [], "files": [str(folder), str(last)], "dragOperationsMask": 1}
    browser = one.context.new_cdp_session(page)
    for kind in ("dragEnter", "dragOver", "drop"):
        place = {"x": box["x"] + 20, "y": box["y"] + 20}
        browser.send("Input.dispatchDragEvent", {"type": kind, "data": data, **place})
    expect(page.get_by_text("4 uploaded")).to_be_visible()
    assert {"set/nothing", "set/sub/large.bin", "last.txt"} <= contents(things, volume).keys()


def test_a_file_that_is_picked_again_is_replaced_only_after_a_question(tab, things, tmp_path):
    page = tab().open(volume := things.volume())
    (edited := tmp_path / "a.txt").write_text("edited")
    (new := tmp_path / "b.txt").write_text("new")
    page.get_by_label("Upload files").set_input_files([edited, new])
    expect(page.get_by_role("alert")).to_contain_text("1 file of this upload already: a.txt")
    button(page, "Skip").click()
    expect(button(page, "b.txt")).to_be_visible()
    assert contents(things, volume) == {"a.txt": b"second", "b.txt": b"new"}
    assert page.get_by_label("Upload files").input_value() == ""
    page.get_by_label("Upload files").set_input_files(edited)
    button(page, "Replace").click()
    expect(page.get_by_role("region", name="Upload")).to_have_count(0)
    assert contents(things, volume)["a.txt"] == b"edited"


def test_a_file_that_appears_during_an_upload_is_not_replaced_unasked(tab, things, tmp_path):
    page = tab().open(volume := f"/volumes/{things.object('volume')}")
    page.route("**/blobs/missing", lambda route: (things.put("theirs"), route.continue_()))
    mine = {"name": "a.txt", "mimeType": "text/plain", "buffer": b"mine"}
    page.get_by_label("Upload files").set_input_files(mine)
    expect(page.get_by_role("alert")).to_contain_text("a.txt")
    button(page, "Cancel upload").click()
    expect(page.get_by_role("region", name="Upload")).to_have_count(0)
    assert contents(things, volume) == {"a.txt": b"theirs"}


def test_an_earlier_version_names_its_author_and_gives_one_file_back(tab, things, folder):
    things.user()
    page = tab(user=things.name).open("/volumes")
    act(page, "New volume", Name=things.name)
    page.get_by_role("link", name=things.name).click()
    page.get_by_label("Upload a folder").set_input_files(folder)
    volume = page.url[page.url.index("/volumes/") :]
    button(page, "set/").click()
    act(page, "Remove", row="sub/")
    act(page, "New folder", Name="newer")
    page.get_by_role("tab", name="Versions").click()
    expect(page.locator("td.grow")).to_have_text([things.name] * 3)
    page.get_by_role("link", name="Version 1").click()
    expect(page.get_by_role("note")).to_contain_text(f"version 1, written by {things.name}")
    button(page, "set/").click()
    button(page, "sub/").click()
    act(page, "Get back", row="large.bin")
    found = contents(things, volume)
    assert found.keys() == {"set", "set/small.bin", "set/newer", "set/sub", "set/sub/large.bin"}
    assert found["set/sub/large.bin"] == (folder / "sub/large.bin").read_bytes()


def digest_of(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@pytest.mark.parametrize(
    "mib",
    [pytest.param(48, marks=pytest.mark.takes_turns), pytest.param(1_024, marks=pytest.mark.long)],
)
def test_an_upload_and_a_download_go_on_after_a_break_of_the_network(tab, things, tmp_path, mib):
    numbers, size = random.Random(os.urandom(8)), mib << 20
    with (source := tmp_path / "weights.bin").open("wb") as file:
        file.writelines(numbers.randbytes(1 << 20) for _ in range(mib))
    one, volume = tab(), f"/volumes/{things.object('volume')}"
    page, offsets, breaks = one.page, [], []
    page.on("request", lambda each: each.method == "PUT" and offsets.append(each.url))
    with FlakyNetwork(int(one.base.rpartition(":")[2])) as network:
        page.goto("about:blank")
        one.base = f"http://127.0.0.1:{network.port}"
        one.open(volume)
        network.after(size // 2, network.cut)
        page.get_by_label("Upload files").set_input_files(source)
        status = page.get_by_role("region", name="Upload")
        expect(status).to_contain_text("The connection is broken", timeout=600_000)
        network.restore()
        button(page, "weights.bin").click(timeout=600_000)
        assert int(offsets[-1].partition("offset=")[2]) > size // 8

        expect(page.locator(".preview pre")).to_be_visible()
        network.after(size // 2, lambda: (breaks.append("cut"), network.cut(0)))
        with page.expect_download() as download:
            page.get_by_role("link", name="Download").click()
        assert digest_of(download.value.path()) == digest_of(source)
        assert breaks == ["cut"]
        page.goto("about:blank")
    source.unlink()
    things.host.hostctl("-y", "volume", "delete", things.name, check=True)
    one.wrong.clear()  # The browser notes the breaks.


def test_a_picked_file_keeps_a_backslash_in_its_name(tab, things, tmp_path):
    (tmp_path / "odd").mkdir()
    (tmp_path / "odd" / "back\\slash").write_text("kept")
    page = tab().open(volume := f"/volumes/{things.object('volume')}")
    page.get_by_label("Upload a folder").set_input_files(tmp_path / "odd")
    expect(page.get_by_text("1 uploaded")).to_be_visible()
    listed = things.ask("GET", f"{volume}/files?recursive=1")["items"]
    assert {each["path"].lstrip("/") for each in listed} == {"odd", "odd/back\\slash"}


def test_a_file_with_the_name_of_a_folder_is_refused_before_the_upload(tab, things, tmp_path):
    volume = f"/volumes/{things.object('volume')}"
    things.ask("POST", f"{volume}/upload", {"files": [{"path": "sub", "kind": "dir"}]})
    (tmp_path / "sub").write_text("a file")
    page = tab().open(volume)
    page.get_by_label("Upload files").set_input_files(tmp_path / "sub")
    expect(page.get_by_label("Upload", exact=True)).to_contain_text("sub is a folder in the volume")
