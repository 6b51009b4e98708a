"""Pickling of arguments and results, with the errors a person can act on.

The C pickler alone: the ``pickle`` module would cost a millisecond and adds nothing. cloudpickle is
imported only for what the C pickler refuses (lambdas, classes of ``__main__``).
"""

from hostd.runner.envelope import JSON_MAGIC, PROTOCOL, pack, unpack
from hostd.runner.wire import PAYLOAD_BYTES_MAX

class PayloadError(Exception):
    """A payload that cannot be opened or made: an error code of ``hostd/errors.py`` and a text."""

    def __init__(self, code, text, hint=""):
        Exception.__init__(self, text)
        self.code = code
        self.text = text
        self.hint = hint


load = unpack
client_python = ""
"""The version of the Python that has defined the app, if its client has stated it."""


def version_hint() -> str:
    """Say how the image gets the client's Python. Empty if it has that version."""
    from hostd.runner import other_pythons

    return other_pythons.version_hint(client_python)


def dump(value):
    """Pickle a value; what only cloudpickle can do is done by it, when it can be imported.

    Raises:
        BaseException: what the pickler said, or a ``__reduce__`` of the user's.
    """
    try:
        return pack(value)
    except Exception as error:
        try:
            from cloudpickle import dumps as dumps_by_value
        except Exception:
            raise error from None
        data = dumps_by_value(value, PROTOCOL)
    if b"CodeType" not in data:
        return data
    from hostd.sdk.reference import ByValue  # Bytecode could crash another version of Python.

    return pack(ByValue(data))


def arguments(payload, name, function, is_batched=False):
    """``args`` and ``kwargs`` of an input, and what makes the payload of its result."""
    if payload[:4] == JSON_MAGIC:
        return (*_json_arguments(payload, name, function, is_batched), _json_result)
    try:
        args, kwargs = unpack(payload)
    except Exception as error:
        raise _not_deserializable(error, name) from None
    return args, kwargs, result


def _not_deserializable(error, name):
    from hostd.runner.missing import install_hint, same_version_hint

    hint = same_version_hint(error)
    if isinstance(error, ModuleNotFoundError):
        text = "an argument of %s needs module %s, which the image does not have" % (
            name,
            error.name,
        )
        hint = hint or install_hint((error.name or "").partition(".")[0])
    else:
        text = "the arguments of %s cannot be unpickled: %s: %s" % (
            name,
            type(error).__name__,
            error,
        )
    return PayloadError("not_deserializable", text, hint or version_hint())


def _json_arguments(payload, name, function, is_batched):
    from hostd.sdk.hints import arguments_of

    try:
        return arguments_of(function, *unpack(payload), is_batched=is_batched)
    except Exception as error:
        text = "the arguments of %s do not fit its type hints: %s" % (name, error)
        raise PayloadError("not_deserializable", text) from None


def _json_result(value, name):
    import json

    from hostd.sdk.hints import plain

    try:
        text = json.dumps(value, default=plain, allow_nan=False, separators=(",", ":"))
    except Exception as error:
        text = "the result of %s cannot be written as JSON: %s" % (name, error)
        hint = "return finite numbers, strings, lists, dicts or dataclasses, or call it from Python"
        raise PayloadError("not_serializable", text, hint) from None
    return _bounded(JSON_MAGIC + text.encode(), name, "as JSON")


def result(value, name):
    """The pickled result of a function."""
    try:
        data = dump(value)
    except Exception as error:
        text = "the result of %s is a %s that cannot be pickled: %s: %s" % (
            name,
            _kind(value),
            type(error).__name__,
            error,
        )
        hint = "return plain values: files, locks, connections and generators stay in a container"
        raise PayloadError("not_serializable", text, hint) from None
    return _bounded(data, name, "pickled")


def _bounded(data, name, form):
    if len(data) > PAYLOAD_BYTES_MAX:
        text = "the result of %s is %d bytes %s, the limit is %d" % (
            name,
            len(data),
            form,
            PAYLOAD_BYTES_MAX,
        )
        raise PayloadError("payload_too_large", text, "return it in parts from a generator")
    return data


def _kind(value):
    cls = type(value)
    if cls.__module__ == "builtins":
        return cls.__qualname__
    return "%s.%s" % (cls.__module__, cls.__qualname__)
