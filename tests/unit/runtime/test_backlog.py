"""Log lines that wait for a leader: kept across daemons, bounded, and stored once."""

import msgspec

from hostd.model import LogLine
from hostd.runtime.logs import backlog
from hostd.runtime.logs.backlog import Backlogs
from hostd.runtime.logs.logread import merged
from hostd.runtime.logs.logstore import LogStore


def texts(kept):
    return [line.text.decode() for line in kept.lines()]


def test_lines_of_one_moment_get_times_of_their_own_and_are_acknowledged_singly(tmp_path):
    kept = Backlogs(tmp_path, ()).open("ct-1")
    times = [kept.add("stdout", text, at_us) for text, at_us in [(b"a", 5), (b"b", 5), (b"c", 2)]]
    assert times == [5, 6, 7]
    kept.acknowledge(6)
    assert texts(kept) == ["c"]
    kept.acknowledge(7)
    assert list(tmp_path.iterdir()) == []


def test_the_next_daemon_finds_those_of_survivors_up_to_a_torn_line(tmp_path):
    first = Backlogs(tmp_path, ())
    for name in ("ct-1", "ct-2"):
        kept = first.open(name)
        for text in (b"whole \xff", b"torn"):
            kept.add("stderr", text, 10)
        kept._seal()
    [path] = tmp_path.glob("ct-1.*")
    path.write_bytes(path.read_bytes()[:-2])
    second = Backlogs(tmp_path, ["ct-1"])
    kept = second.open("ct-1")
    kept.add("stdout", b"new", 1)
    assert list(kept.lines()) == [("stderr", b"whole \xff", 10), ("stdout", b"new", 11)]
    kept.close()
    assert (list(tmp_path.iterdir()), second.size) == ([], 0)


def test_beyond_the_bound_the_oldest_lines_give_way_to_a_mark_that_counts_them(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(backlog, "SEGMENT_BYTES", 200)
    monkeypatch.setattr(backlog, "CONTAINER_BYTES_MAX", 1_000)
    host = Backlogs(tmp_path, ())
    kept = host.open("ct-1")
    for number in range(1_000):
        kept.add("stdout", str(number).encode(), 1)
    mark, *rest = texts(kept)
    assert rest == [str(number) for number in range(1_000 - len(rest), 1_000)]
    assert mark.startswith(f"up to {1_000 - len(rest)} lines are lost here")
    assert 0 < host.size <= 1_200
    kept.acknowledge(next(kept.lines()).at_us)
    assert texts(kept) == rest
    kept.close()


def test_a_line_that_cannot_be_kept_is_marked(tmp_path):
    kept = Backlogs(tmp_path / "gone", ()).open("ct-1")
    (tmp_path / "gone").rmdir()
    kept.add("stdout", b"lost", 1)
    assert [line.stream for line in kept.lines()] == ["system"]


def line(at_us, text="x", stream="stdout"):
    return LogLine(at_us=at_us, container_id="ct-1", stream=stream, text=text)


def test_what_two_leaders_stored_is_read_once_and_equal_lines_of_one_stay():
    first, second = [line(1), line(1), line(2), line(3)], [line(3), line(4)]
    second[0] = msgspec.structs.replace(second[0], call_id="fc-1")
    assert [each.at_us for each in merged(10, first, second)] == [1, 1, 2, 3, 4]
    assert [each.at_us for each in merged(2, first, second)] == [3, 4]
    assert merged(0, first, second) == []


async def test_a_log_store_knows_a_container_s_last_own_line_after_a_restart(tmp_path):
    for restarted in (False, True):
        store = LogStore(tmp_path, bytes_max=10_000)
        if not restarted:
            store.append(line(7), "ap-1")
            store.append(line(99, stream="system"), "ap-1")
        assert (store.last_at_us("ct-1"), store.last_at_us("ct-2")) == (7, 0)
        store.close()
