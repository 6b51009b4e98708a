"""The runner's loop: receive a frame, run, flush, answer. One thread, blocking, in order.

Functions that take several inputs at a time are served by ``parallel.py`` and ``batch.py``.

Order of one input: open the payload, run, pickle the result, flush stdout and stderr, answer. The
flush comes first so that the daemon finds every line in the pipes when the answer arrives.
"""

import faulthandler
import sys
from _signal import SIGURG
from posix import F_OK, _exit, access, getpid
from posix import write as os_write
from time import monotonic_ns, sleep

from hostd.runner import context, values, wire
from hostd.runner.artifacts import OutputDirectory
from hostd.runner.cancel import PAUSE_S, Cancellation, cancellation, is_cancellation


class Runner:
    """A loaded function and the connection it answers on."""

    def __init__(self, connection, cancel, path):
        self._connection = connection
        self._path = path
        self._cancel = cancel
        self._pid = getpid()
        self._function = None
        self._streams = False
        self._service = None
        """Of a class: its object's methods and hooks."""
        self._request = None
        self._preloaded = None
        """From the template: what it found, and the service that it began."""
        self._parallel = None
        self.loop = None
        """The event loop, when something needed one."""
        self.name = ""
        self.output = OutputDirectory()

    def _find(self, request):
        from hostd.runner import load

        self._cancel.install()  # before user code, which may put its own handlers in their place
        # This handler is written in C, so it also answers while an extension module hangs.
        faulthandler.register(SIGURG, file=2)
        sys.breakpointhook = _breakpoint
        if request.source:
            sys.path[0] = request.source
        sys.argv[:] = [request.name]
        return load.find(request)

    def preload(self, fields):
        """In a template: import, and run the hooks with ``snap=True``; the object. LoadError."""
        from hostd.runner import load

        request = load.Request(fields)
        found, service = self._find(request), None
        if request.flags & wire.FLAG_CLASS:
            found = load.load(request, found)
            service = load.enter(request, found, self._finish, is_template=True)
        self._preloaded = found, service
        return service and service.instance

    def move_to(self, connection):
        """In a copy of the template: answer on this connection; returns the cancellation."""
        self._connection, self._pid = connection, getpid()
        self._cancel.refresh()
        return self._cancel

    def load(self, fields):
        """Load the function and say READY; or say LOAD_FAILED and return False."""
        from hostd.runner import load

        begun = monotonic_ns()
        self._request = request = load.Request(fields)
        self.name = request.name
        self._streams = bool(request.flags & wire.FLAG_GENERATOR)
        writes = sys.dont_write_bytecode
        sys.dont_write_bytecode = True  # the container's own files are thrown away with it
        try:
            found, service = self._preloaded or (self._find(request), None)
            found = load.load(request, found)
            loaded = monotonic_ns()
            if request.flags & wire.FLAG_CLASS:
                self._service = load.enter(request, found, self._finish, service)
            else:
                self._function = found
                if request.is_web:
                    self._streams = wire.PARTLY
                if load.needs_loop(found):
                    self.event_loop()
        except load.LoadError as failure:
            from hostd.runner.outcome import load_failed

            flush()
            self._connection.send(wire.LOAD_FAILED, 0, load_failed(failure))
            return False
        finally:
            sys.dont_write_bytecode = writes
        flush()
        times = wire.LOADED.pack(begun, loaded, monotonic_ns())
        self._connection.send(wire.READY, 0, (times,))
        if request.wait_s:
            from hostd.runner.lasting import LastingConnection

            self._connection = LastingConnection(self._connection, self._path, request.wait_s)
        return True

    def _finish(self, value):
        """What a hook returned: a coroutine is run to its end."""
        if hasattr(type(value), "__await__") and hasattr(type(value), "send"):
            self.event_loop().run(value)

    def serve(self):
        """Answer inputs until the daemon ends the container, or none is there any more."""
        connection, request = self._connection, self._request
        if request.inputs_max > 1:
            from hostd.runner.parallel import Parallel

            self._parallel = Parallel(self, connection, self._cancel, inputs_max=request.inputs_max)
        while True:
            if self._parallel is not None:
                self._parallel.serve()
            else:
                self._serve_in_order()
            if not (request.wait_s and connection.is_lost):
                return
            if self._parallel is None:
                connection.forget_running()  # The beginning of a batch.
            connection.connect_again(sleep if self.loop is None else self.loop.sleep)

    def _serve_in_order(self):
        """Answer inputs until the connection ends."""
        connection, request = self._connection, self._request
        answer = self._answer
        if request.flags & wire.FLAG_BATCH:
            from hostd.runner.batch import Batches

            answer = Batches(self, self._cancel).take
        while True:
            if self.loop is not None and not connection.has_bytes():
                self.loop.wait_readable(connection.fileno())
            frame = connection.receive()
            if frame is None:
                break
            kind, token, fields = frame
            if kind != wire.INPUT:
                raise SystemExit("hostd: frame of kind %d in the place of an input" % kind)
            answer(token, fields)

    def close(self):
        """Run the exit hooks, and end what still runs in threads and in the event loop."""
        if self._parallel is not None:
            self._parallel.close()
        if self._service is not None:
            from hostd.runner.load import leave

            leave(self._service, self._finish)
        if self.loop is not None:
            self.loop.close()

    def find(self, method):
        """The function that an input means, and whether it streams values.

        Raises:
            PayloadError: the class has no such method.
        """
        if self._service is None:
            return self._function, self._streams
        name = str(method, "utf-8")
        try:
            return self._service.methods[name]
        except KeyError:
            text = "%s has no method %s in the container" % (self.name, name)
            raise values.PayloadError("invalid", text) from None

    def callables(self):
        """Everything that inputs may mean, by the name of the method."""
        if self._service is None:
            return {"": self._function}
        return {name: function for name, (function, _) in self._service.methods.items()}

    def event_loop(self):
        """The container's loop; made when something needs it."""
        if self.loop is None:
            from hostd.runner.aio import Loop

            self.loop = Loop(self._cancel)
        return self.loop

    def _answer(self, token, input_fields):
        """Run one input and send its last frame."""
        payload, call_id, input_id, method, _ = input_fields
        input_fields.clear()  # a payload of 256 MiB must not stay beside the arguments made of it
        begun = monotonic_ns()
        loaded = ran = begun
        try:
            if self._cancel.is_withdrawn(token):
                raise values.PayloadError(wire.DECLINED, "")
            if self._cancel.wanted(token):
                raise cancellation()
            admit()
            function, streams = self._function, self._streams
            if len(method):
                function, streams = self.find(method)
            args, kwargs, packed = values.arguments(payload, self.name, function)
            del payload
            loaded = ran = monotonic_ns()
            context.call_id = str(call_id, "utf-8") or None
            context.input_id = str(input_id, "utf-8") or None
            if streams == wire.PARTLY:
                streams, args = False, (*args, lambda data: self.send_part(token, data))
            if streams:
                self._stream(token, function, args, kwargs)
                ran = monotonic_ns()
                kind, fields = wire.END, ()
            else:
                value = self.run(token, function, args, kwargs)
                ran = monotonic_ns()
                kind, fields = wire.OK, (packed(value, self.name),)
        except values.PayloadError as error:
            kind, fields = failed(error.code, error.text, error.hint)
        except SystemExit:
            raise  # the container ends, with this exit code
        except BaseException as error:  # the user's function may raise anything
            self._cancel.running = 0
            ran = monotonic_ns()
            kind, fields = self.raised(token, error)
        finally:
            context.call_id = context.input_id = None
        if self.output.is_used():
            kind, fields = answer_after(self.output.attach([input_id]), kind, fields)
        self.send(kind, token, (timings(begun, loaded, ran), *fields))

    def send(self, kind, token, fields):
        """Send a frame, after everything that was printed before it."""
        if getpid() != self._pid:
            _exit(0)  # the user's code forked, and the child came back here
        flush()
        self._connection.send(kind, token, fields)

    def run(self, token, function, args, kwargs):
        """Call it; cancellation may strike here and nowhere else."""
        cancel = self._cancel
        try:
            cancel.running = token
            value = function(*args, **kwargs)
            if hasattr(type(value), "__await__") and hasattr(type(value), "send"):  # a coroutine
                value = self.event_loop().run(value)
        finally:
            cancel.running = 0
        return value

    def _stream(self, token, function, args, kwargs):
        """Send what the generator yields, each value as it comes."""
        iterator = self.run(token, function, args, kwargs)
        if hasattr(type(iterator), "__aiter__"):
            cancel = self._cancel
            try:
                cancel.running = token
                self.event_loop().stream(token, iterator, lambda value: self._yield(token, value))
            finally:
                cancel.running = 0
            return
        if not hasattr(type(iterator), "__next__"):
            iterator = iter(iterator)
        while True:
            value = self.run(token, next, (iterator, _END), {})
            if value is _END:
                return
            self._yield(token, value)
            while self._cancel.is_paused(token):
                sleep(PAUSE_S)
            if self._cancel.wanted(token):
                _throw(iterator)

    def _yield(self, token, value):
        self.send_part(token, values.result(value, self.name))

    def send_part(self, token, data):
        """Send bytes of an answer that goes on."""
        now = monotonic_ns()
        self.send(wire.YIELD, token, (timings(now, now, now), data))

    def raised(self, token, error):
        """The kind and fields that tell of an exception."""
        if is_cancellation(error) and self._cancel.wanted(token):
            return failed("cancelled", "the input was cancelled", "")
        from hostd.runner import gpu_errors, outcome

        if not context.is_gpu_broken and gpu_errors.is_sticky(error):
            context.is_gpu_broken = context.is_retiring = True
            os_write(2, b"hostd: this process cannot recover from its CUDA error; the container is replaced\n")
        _, *fields = outcome.raised(error)
        return wire.RAISED, (outcome.to_text(outcome.kinds(error)), *fields)


_END = object()


def _breakpoint(*args, **kwargs):
    """What ``breakpoint()`` calls. The debugger is loaded only then."""
    from hostd.runner.debugger import stop_at

    return stop_at(sys._getframe(1), args, kwargs)


def _throw(iterator):
    """Raise the cancellation where the generator waits; what it answers is not wanted any more."""
    throw = getattr(iterator, "throw", None)
    if throw is not None:
        try:
            throw(cancellation())
        except StopIteration:
            pass
    raise cancellation()


def admit():
    """Let an input begin, unless the container retires."""
    if context.is_retiring and context.has_begun:
        raise values.PayloadError(wire.DECLINED, "")
    context.has_begun = True


def answer_after(problem, kind, fields):
    """Return an input's answer, which is no success if some of its artifacts were not kept."""
    if problem is None or kind not in (wire.OK, wire.END):
        return kind, fields
    return failed("invalid", problem, "")


def failed(code, text, hint):
    """The kind and fields of a failure that is not the user's exception."""
    from hostd.runner.outcome import to_text

    return wire.FAILED, (code.encode(), to_text(text), to_text(hint))


def timings(begun, loaded, ran):
    """The first field of every answer, from CLOCK_MONOTONIC in ns."""
    last = (monotonic_ns() - ran) // 1000
    if context.is_retiring:
        last |= wire.RETIRING
    return wire.TIMINGS.pack((loaded - begun) // 1000, (ran - loaded) // 1000, last)


def flush():
    """Push out what was printed; user code may have put anything in place of the streams."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except Exception:
            continue


def main(directory, started_ns, runner=None):
    """Connect, load, serve. ``directory`` holds ``runner.sock``, ``cancel`` and ``lease``.

    A copy of a template brings its ``runner``.
    """
    connecting_ns = monotonic_ns()
    path = directory + "/runner.sock"
    connection = wire.connect(path)
    if access(directory + "/lease", F_OK):
        from hostd.runner.lease import watch

        watch(directory + "/lease", connection)
    version = "%d.%d.%d" % sys.version_info[:3]
    connection.send(
        wire.HELLO,
        0,
        (
            wire.START.pack(started_ns, connecting_ns),
            b"%d" % wire.PROTOCOL_VERSION,
            version.encode(),
            sys.implementation.name.encode(),
        ),
    )
    if runner is None:
        faulthandler.enable()  # a crash in an extension module leaves a traceback in the log
        cancel = Cancellation(directory + "/cancel")
        runner = Runner(connection, cancel, path)
    else:
        cancel = runner.move_to(connection)
    try:
        frame = connection.receive()
        if frame is not None and runner.load(frame[2]):
            runner.serve()
    except (BrokenPipeError, ConnectionResetError):
        pass  # the daemon is gone, and with it the reason to live
    finally:
        try:
            cancel.is_ending = context.is_ending = True
        finally:  # a SIGTERM in this very moment must not keep the exit hooks from running
            runner.close()
