"""Batches: many inputs, one call of the function, whose arguments and result are lists.

Callers pass single values. Inputs of a batch arrive one after the other, each but the last marked
as going on. One exception fails them all; arguments that cannot be unpickled fail their own input.
"""

from time import monotonic_ns

from hostd.runner import values, wire
from hostd.runner.cancel import cancellation
from hostd.runner.serve import admit, answer_after, failed, timings


class Batches:
    """Gathers inputs and answers them together."""

    def __init__(self, runner, cancel):
        self._runner = runner
        self._cancel = cancel
        self._inputs = []

    def take(self, token, input_fields):
        """Take an input; the last one of a batch runs it."""
        payload, _, input_id, method, goes_on = input_fields
        input_fields.clear()
        self._inputs.append((token, payload, input_id))
        if not len(goes_on):
            inputs, self._inputs = self._inputs, []
            self._run(inputs, method)

    def _run(self, inputs, method):
        begun = loaded = ran = monotonic_ns()
        runner, cancel = self._runner, self._cancel
        input_ids = [bytes(each[2]) for each in inputs]
        inputs, packers = self._open(inputs, method)
        if not inputs:
            return
        tokens = [token for token, _, _ in inputs]
        try:
            if all(map(cancel.wanted, tokens)):
                raise cancellation()
            admit()
            function, _ = runner.find(method)
            args, kwargs = _as_lists(function, inputs)
            loaded = monotonic_ns()
            cancel.batch = tokens
            try:
                found = runner.run(tokens[0], function, args, kwargs)
            finally:
                cancel.batch = ()
            ran = monotonic_ns()
            answers = self._answers(found, packers)
        except values.PayloadError as error:
            answers = [failed(error.code, error.text, error.hint)] * len(tokens)
        except SystemExit:
            raise  # the container ends, with this exit code
        except BaseException as error:  # the user's function may raise anything
            cancel.running = 0
            ran = monotonic_ns()
            answers = [runner.raised(tokens[0], error)] * len(tokens)
        if runner.output.is_used():
            problem = runner.output.attach(input_ids)
            answers = [answer_after(problem, *each) for each in answers]
        for token, (kind, fields) in zip(tokens, answers):
            runner.send(kind, token, (timings(begun, loaded, ran), *fields))

    def _open(self, inputs, method):
        """Unpickle the arguments; what cannot be is answered here."""
        opened, packers = [], []
        for token, payload, _ in inputs:
            begun = monotonic_ns()
            try:
                function, _ = self._runner.find(method)
                args, kwargs, packed = values.arguments(payload, self._runner.name, function, True)
                packers.append(packed)
                opened.append((token, args, kwargs))
            except values.PayloadError as error:
                kind, fields = failed(error.code, error.text, error.hint)
                self._runner.send(kind, token, (timings(begun, begun, begun), *fields))
        return opened, packers

    def _answers(self, found, packers):
        name, count = self._runner.name, len(packers)
        if not isinstance(found, list) or len(found) != count:
            what = "%d results" % len(found) if isinstance(found, list) else type(found).__name__
            text = "batched function %s returned %s for %d inputs" % (name, what, count)
            raise values.PayloadError("invalid", text, "return a list with one result per input")
        answers = []
        for value, packed in zip(found, packers):
            try:
                answers.append((wire.OK, (packed(value, name),)))
            except values.PayloadError as error:
                answers.append(failed(error.code, error.text, error.hint))
        return answers


def _as_lists(function, inputs):
    """Every argument as a list over the inputs."""
    _, first, keys = inputs[0]
    if any(len(args) != len(first) or kwargs.keys() != keys.keys() for _, args, kwargs in inputs):
        inputs = _bound(function, inputs)
        _, first, keys = inputs[0]
    args = [[each[1][place] for each in inputs] for place in range(len(first))]
    return args, {key: [each[2][key] for each in inputs] for key in keys}


def _bound(function, inputs):
    """The same arguments in the same form: some callers name what others give by position."""
    from hostd.runner.user_annotations import signature_of

    found = []
    for token, args, kwargs in inputs:
        bound = signature_of(function).bind(*args, **kwargs)
        bound.apply_defaults()
        found.append((token, (), bound.arguments))
    return found
