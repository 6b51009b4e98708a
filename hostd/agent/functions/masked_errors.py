"""Hides a container's secrets in the errors that its runner reports. Results stay as they are."""

from __future__ import annotations

from hostd.agent.functions.runner_frames import Frame
from hostd.runner import wire
from hostd.runtime.logs.mask import Mask

_TEXT_FIELDS = {wire.LOAD_FAILED: (2, 3, 4), wire.RAISED: (2, 3), wire.FAILED: (2, 3)}
"""The places of the message, the traceback and the hint in each kind of frame."""
_PICKLE_FIELD = 4


def masked(frame: Frame, mask: Mask) -> Frame:
    """Return a frame whose error, if it has one, may be stored and shown."""
    if frame.kind not in _TEXT_FIELDS:
        return frame
    fields = list(frame.fields)
    found: set[bytes] = set()
    for number in _TEXT_FIELDS[frame.kind]:
        text = fields[number]
        if spans := mask.spans(text):
            found.update(text[start:end] for start, end in spans)
            fields[number] = mask.hide(text).decode(errors="replace").encode()
    if found and frame.kind == wire.RAISED:
        # The caller raises the pickled exception, whose message would show them again. A pickle
        # has the length of each string, so the replacement must be as long as the secret.
        pickled = bytes(fields[_PICKLE_FIELD])
        found.update(pickled[start:end] for start, end in mask.value_spans(pickled))
        for text in sorted(found, key=len, reverse=True):
            pickled = pickled.replace(text, b"*" * len(text))
        fields[_PICKLE_FIELD] = pickled
    return Frame(frame.kind, frame.token, fields)
