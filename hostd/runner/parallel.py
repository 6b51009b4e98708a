"""Inputs side by side, for functions that allow it: async ones as tasks, others in threads.

The main thread receives. When any function is async it runs their event loop as well; otherwise
asyncio is not even imported. Each input has its own ids (``context.scope``).

A cancel reaches a task as CancelledError. Into a thread Python can only throw an exception between
two bytecodes: code that waits in C goes on, and the daemon ends the container when its neighbours
are done.
"""

import threading
from _contextvars import ContextVar
from _queue import SimpleQueue
from time import monotonic_ns, sleep

from hostd.runner import context, values, wire
from hostd.runner.cancel import PAUSE_S, cancellation, is_cancellation
from hostd.runner.load import needs_loop
from hostd.runner.serve import admit, answer_after, failed, flush, timings

END_WAIT_S = 2.0
"""For interrupted inputs to end when the container does."""
STRIKE_WAIT_S = 0.05


class Parallel:
    """Serves the inputs of a runner side by side."""

    def __init__(self, runner, connection, cancel, *, inputs_max):
        self._runner = runner
        self._connection = connection
        self._cancel = cancel
        self._threads_max = inputs_max
        self._lock = threading.Lock()
        """Of the connection: one frame at a time."""
        self._running = {}
        """By token, how to interrupt the input."""
        self._work = SimpleQueue()
        self._threads = []
        self._idle = 0
        self._async = {name for name, each in runner.callables().items() if needs_loop(each)}
        self._loop = runner.event_loop() if self._async else runner.loop
        context.scope = ContextVar("hostd_input")
        cancel.interrupt_all = self._interrupt_cancelled

    def serve(self):
        """Answer inputs until the daemon closes the connection."""
        if self._loop is None:
            while self._receive():
                pass
            return
        self._loop.serve(self._connection, self._receive)

    def _receive(self):
        """Begin the next input; false at the end of the connection."""
        frame = self._connection.receive()
        if frame is None:
            return False
        _, token, fields = frame
        if str(fields[3], "utf-8") in self._async:
            self._running[token] = self._loop.begin(self._answer(token, fields))
        else:
            self._in_thread(token, fields)
        return True

    # --- threads ------------------------------------------------------------------------------

    def _in_thread(self, token, fields):
        self._work.put((token, fields))
        if self._work.qsize() > self._idle and len(self._threads) < self._threads_max:
            if not self._threads:
                _prepare_to_throw()
            thread = threading.Thread(target=self._run_thread, daemon=True)
            self._threads.append(thread)
            thread.start()

    def _run_thread(self):
        while True:
            self._idle += 1
            try:
                token, fields = self._work.get()
            finally:
                self._idle -= 1
            thread_id = threading.get_ident()
            self._running[token] = lambda thread_id=thread_id: _throw_into(thread_id)
            try:
                _drive(self._answer(token, fields))
            except BaseException as error:
                if not is_cancellation(error):
                    raise
                # It struck while the outcome was being written down, and so before it was sent.
                self._send(*self._cancelled(token))

    # --- an input -----------------------------------------------------------------------------

    async def _answer(self, token, input_fields):
        """Run one input and send its last frame. Awaits nothing unless the function is async."""
        payload, call_id, input_id, method, _ = input_fields
        input_fields.clear()
        runner = self._runner
        begun = loaded = ran = monotonic_ns()
        try:
            if self._cancel.wanted(token):
                raise cancellation()
            admit()
            function, streams = runner.find(method)
            args, kwargs, packed = values.arguments(payload, runner.name, function)
            del payload
            loaded = ran = monotonic_ns()
            context.scope.set((str(call_id, "utf-8") or None, str(input_id, "utf-8") or None))
            if streams == wire.PARTLY:
                streams, args = False, (*args, lambda data: self._send_part(token, data))
            value = function(*args, **kwargs)
            if streams:
                await self._stream(token, value)
                kind, fields = wire.END, ()
            else:
                if hasattr(type(value), "__await__"):
                    value = await value
                ran = monotonic_ns()
                kind, fields = wire.OK, (packed(value, runner.name),)
        except values.PayloadError as error:
            kind, fields = failed(error.code, error.text, error.hint)
        except BaseException as error:  # the user's function may raise anything
            ran = monotonic_ns()
            kind, fields = self._raised(token, method, error)
        if self._running.pop(token, None) is None and kind == wire.OK and self._threads:
            _let_strike()
        if runner.output.is_used():
            if str(method, "utf-8") in self._async:
                problem = await self._loop.in_thread(runner.output.attach, [input_id], True)
            else:
                problem = runner.output.attach([input_id], True)
            kind, fields = answer_after(problem, kind, fields)
        self._send(kind, token, (timings(begun, loaded, ran), *fields))

    def _raised(self, token, method, error):
        """Of the inputs that one CUDA error strikes, only the first fails. The others run again."""
        if context.is_gpu_broken and not self._runner.find(method)[1]:  # A stream cannot run again.
            from hostd.runner.gpu_errors import is_sticky

            if is_sticky(error):
                return failed(wire.GPU_BROKEN, "", "")
        return self._runner.raised(token, error)

    def _cancelled(self, token):
        now = monotonic_ns()
        kind, fields = failed("cancelled", "the input was cancelled", "")
        return kind, token, (timings(now, now, now), *fields)

    async def _stream(self, token, iterator):
        if hasattr(type(iterator), "__aiter__"):
            async for value in iterator:
                self._yield(token, value)
                await self._loop.pause(token)
            return
        for value in iterator:
            self._yield(token, value)
            while self._cancel.is_paused(token):
                sleep(PAUSE_S)
            if self._cancel.wanted(token):
                raise cancellation()

    def _yield(self, token, value):
        self._send_part(token, values.result(value, self._runner.name))

    def _send_part(self, token, data):
        now = monotonic_ns()
        self._send(wire.YIELD, token, (timings(now, now, now), data))

    def _send(self, kind, token, fields):
        flush()
        with self._lock:
            self._connection.send(kind, token, fields)

    # --- ends ---------------------------------------------------------------------------------

    def _interrupt_cancelled(self, tokens):
        """Called by the signal handler, in the main thread."""
        for token in list(tokens):
            interrupt = self._running.pop(token, None)
            if interrupt is not None:
                interrupt()

    def close(self):
        """Interrupt what still runs, and give it a moment."""
        for interrupt in list(self._running.values()):
            interrupt()
        if self._loop is None:
            deadline = monotonic_ns() + int(END_WAIT_S * 1e9)
            while self._running and monotonic_ns() < deadline:
                sleep(0.005)


def _drive(coroutine):
    """Run a coroutine that never waits for an event loop."""
    try:
        coroutine.send(None)
    except StopIteration:
        return
    coroutine.throw(RuntimeError("this function is not async, but returned something to await"))


def _let_strike():
    """A cancel is on its way into this thread, too late: let it strike here and nowhere else."""
    try:
        sleep(STRIKE_WAIT_S)
    except BaseException as error:
        if not is_cancellation(error):
            raise


def _prepare_to_throw():
    """Load what ``_throw_into`` needs: it runs in a signal handler, beside threads that may spin."""
    try:
        import ctypes  # noqa: F401

        import hostd.errors  # noqa: F401
    except Exception:  # as below
        return


def _throw_into(thread_id):
    """Raise the cancellation in a thread, at its next bytecode."""
    try:
        import ctypes

        from hostd.errors import InputCancellation
    except Exception:  # no ctypes in this Python: the daemon ends the container instead
        return
    ctypes.pythonapi.PyThreadState_SetAsyncExc(
        ctypes.c_ulong(thread_id), ctypes.py_object(InputCancellation)
    )
