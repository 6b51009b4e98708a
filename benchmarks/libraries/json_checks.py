"""The check of a JSON call's arguments, beside two libraries' validators that are made ahead."""

from __future__ import annotations

from functools import partial
from typing import Any

import jsonschema
import jsonschema_rs
import msgspec

from benchmarks.libraries.compare import compare, import_cost
from hostd.control.apps.validation import check_arguments
from hostd.model import JSONCall, Signature

FIELDS = {
    "name": {"type": "string"},
    "size": {"anyOf": [{"type": "integer"}, {"type": "null"}]},
    "weights": {"type": "array", "items": {"type": "number"}},
}
RECORD = {"type": "object", "properties": FIELDS, "required": ["name"]}
SCHEMA = {"type": "array", "items": RECORD}


def measure() -> dict[str, Any]:
    """Check a list of one record and a list of 10,000."""
    parameter = {"name": "records", "kind": "positional_or_keyword", "schema": SCHEMA}
    signature = msgspec.convert({"parameters": [parameter], "text": ""}, Signature)
    figures: dict[str, Any] = {}
    for library in (jsonschema, jsonschema_rs):
        validator = library.Draft202012Validator(SCHEMA)
        own = figures[library.__name__] = {"import": import_cost(library.__name__)}
        for count, n in ((1, 1_000), (10_000, 1)):
            records = [{"name": "a", "size": None, "weights": [0.5] * 8}] * count
            ours = partial(check_arguments, "work", signature, JSONCall(args=[records]))
            own[f"{count} records"] = compare(ours, partial(validator.validate, records), n)
        own["takes 1.0 for an int"] = validator.is_valid([{"name": "a", "size": 1.0}])
    return figures
