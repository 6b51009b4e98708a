"""Users' text files in the encodings and with the line ends that editors give them."""

import os

import pytest

from hostd.cli.call import _values
from hostd.errors import InvalidError
from hostd.runner.text_decoding import decode
from hostd.sdk import contexts, dotenv
from hostd.sdk.dockerignore import FilePatternMatcher
from hostd.sdk.projects import requirements


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_each_reader_gets_the_same_text(tmp_path, encoding, end):
    path = tmp_path / "file"

    def saved(text):
        path.write_bytes(text.replace("\n", end).encode(encoding))
        return str(path)

    assert dotenv.read(saved('A=é€\nB="x\ny"\n')) == {"A": "é€", "B": "x\ny"}
    assert contexts._text(saved('context = "é"\n')) == 'context = "é"\n'
    assert FilePatternMatcher.from_file(saved("ab\né\n"))(type(path)("é"))
    assert requirements.entries(saved("six # é\n"), "/r")[0].data == "six # é\n".encode()
    with open(saved('{"x": "é"}\n\n2\n'), "rb") as file:
        assert list(_values(file)) == [{"x": "é"}, 2]


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"A=1\n" + "B=2\n".encode("utf-16"), "f, line 2: not UTF-8"),
        ("A=é\n".encode() + "B=é\n".encode("cp1252"), "f, line 2: not UTF-8"),
        ("A=1".encode("utf-16")[:-1], "f, line 1: not UTF-16"),
        ("A=1\rB=é\r".encode("cp1252"), "f, line 2: not UTF-8"),
        ("A=1\n".encode("utf-16-le"), "f, line 1: a NUL byte"),
        ("A=1\r\nB=é\r\n".encode("utf-16-le"), "f, line 1: a NUL byte"),
    ],
)
def test_unmarked_mixed_and_damaged_files_are_refused(data, cause):
    with pytest.raises(InvalidError, match=cause):
        decode(data, "f")


def test_a_later_part_of_a_file_has_the_encoding_of_its_beginning():
    head = "\ufeffloss\n".encode("utf-16-be")
    assert decode("é\n".encode("utf-16-be"), "f", head=head) == "é\n"


def test_map_checks_a_whole_file_first_and_takes_a_pipe_line_by_line(tmp_path):
    (tmp_path / "in").write_text("1\n{oops\n")
    with (tmp_path / "in").open("rb") as file, pytest.raises(InvalidError, match="in, line 2"):
        _values(file)
    reader, writer = os.pipe()
    with open(reader, "rb") as file, open(writer, "wb", buffering=0) as source:
        source.write(b"\xef\xbb\xbf1\r\n")
        assert next(_values(file)) == 1


def test_requirements_bring_the_files_that_they_include(tmp_path):
    (tmp_path / "sub").mkdir()
    (tmp_path / "dev.txt").write_text("-r sub/a.txt  # all\n--constraint=pins.txt\n-r /in/image\n")
    (tmp_path / "sub/a.txt").write_text("six\n-c../pins.txt\n")
    (tmp_path / "pins.txt").write_text("six<2\n")
    found = requirements.entries(str(tmp_path / "dev.txt"), "/r")
    assert {each.remote: each.data for each in found} == {
        "/r": b"-r /r.1.txt\n--constraint /r.2.txt\n-r /in/image\n",
        "/r.1.txt": b"six\n-c /r.2.txt\n",
        "/r.2.txt": b"six<2\n",
    }
    for text, cause in (("-r dev.txt", "includes itself"), ("-r no.txt", "no.txt is not there")):
        (tmp_path / "pins.txt").write_text(text)
        with pytest.raises(InvalidError, match=rf"pins\.txt, line 1: .*{cause}"):
            requirements.entries(str(tmp_path / "dev.txt"), "/r")
