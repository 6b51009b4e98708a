"""The orders to stop that earlier releases have logged for the writers of volumes."""

import msgspec
import pytest

from hostd.migrations.commands import translated
from hostd.store.files.volume_writers import ChangeWriters, WriterChange
from hostd.store.work.attempts import RecordAttempts

EVENTS = ("stop", "cancel", "cancel_ended", "missed", "lifted", "ended")


@pytest.mark.parametrize(
    ("command", "field"), [(ChangeWriters, "changes"), (RecordAttempts, "volume_writers")]
)
def test_a_logged_order_to_stop_is_left_out(command, field):
    changes = [["ct-1", event, "", "", []] for event in EVENTS]
    old = msgspec.json.encode({"kind": command.__name__, "at_us": 1, field: changes})
    new = msgspec.json.decode(translated(old), type=command)
    assert getattr(new, field) == (WriterChange("ct-1", "ended"),)
