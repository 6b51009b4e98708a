"""Find the function: by module and qualified name, or in a pickle made by cloudpickle.

Everything that can go wrong here is told to the daemon as a LoadError with one of the codes of
``hostd/errors.py``; the container then ends.
"""

import sys
from posix import environ

from hostd.runner import context, hub_addresses, values, wire

GENERATOR, COROUTINE, ASYNC_GENERATOR = 0x20, 0x80, 0x200  # inspect.CO_*, without importing it


class LoadError(Exception):
    """The function cannot be had; ``error`` is the user's own exception, when there was one."""

    def __init__(self, code, text, error=None, hint=""):
        Exception.__init__(self, text)
        self.code = code
        self.text = text
        self.error = error
        self.hint = hint


class Request:
    """What the LOAD frame asks for."""

    def __init__(self, fields):
        module, qualname, flags, python, serialized, source, name, more = fields
        self.module = str(module, "utf-8")
        self.qualname = str(qualname, "utf-8")
        self.flags = flags[0]
        self.python = str(python, "ascii")
        self.serialized = serialized
        self.source = str(source, "utf-8")
        self.name = str(name, "utf-8")
        self.inputs_max, self.wait_s = wire.SERVICE.unpack_from(more)
        self.parameters = str(more[wire.SERVICE.size :], "utf-8")
        self.is_web = False
        """Whether the function turned out to be a web app."""


def find(request):
    """What the user's module or pickle has under the function's name.

    Raises:
        LoadError: see the module.
    """
    hub_addresses.install()
    if environ.get(b"HOSTD_AS_MODAL") == b"1":
        from hostd.sdk.as_modal import install

        install()
    values.client_python = request.python
    if len(request.serialized):
        found = _unpickled(request)
    else:
        found = _imported(request)
    context.app = getattr(found, "app", None)
    return found


def load(request, found):
    """The user's function, of what ``find`` gave.

    Raises:
        LoadError: see the module.
    """
    try:
        raw = getattr(found, "_hostd_raw", found)
    except BaseException as error:  # an import that Image.imports() let pass is due now
        raise _import_error(request, error) from error
    if environ.get(b"HOSTD_IMPORT_ONLY") == b"1":
        return lambda: None  # A deployment tests the import, and sends no input.
    if "web" in getattr(raw, "_hostd_notes", ()):
        raw = _web_driver(request, raw)
    if not callable(raw):
        raise LoadError(
            "invalid", "%s is a %s, not a function" % (request.name, type(found).__name__)
        )
    # A class is opened by what the SDK made of it: its objects know where they come from.
    return found if request.flags & wire.FLAG_CLASS else raw


def enter(request, user_class, finish, service=None, is_template=False):
    """Make the object of a class whose methods are to be called, and run its enter hooks.

    A template stops after those with ``snap=True``; its copies go on with that ``service``.

    Raises:
        LoadError: the constructor or a hook raised.
    """
    from hostd.sdk.service import open_service

    what = "making an object of %s" % request.name
    try:
        done = service.snap_count if service else 0
        service = service or open_service(user_class, request.parameters)
        for hook in service.enter_hooks[done : service.snap_count if is_template else None]:
            what = "%s.%s(), an enter hook," % (request.name, hook.__name__)
            finish(hook())
        if is_template:
            return service
        what = "making a web app of %s" % request.name
        for name, (method, _) in service.methods.items():
            if "web" in getattr(method, "_hostd_notes", ()):
                from hostd.runner.web import driver

                service.methods[name] = (driver(method, method._hostd_notes["web"]), wire.PARTLY)
    except SystemExit:
        raise
    except BaseException as error:  # whatever the user's code raises is an answer
        text = "%s raised %s: %s" % (what, type(error).__name__, _text(error))
        raise LoadError("enter_failed", text, error, _hint(error)) from error
    return service


def leave(service, finish):
    """Run the exit hooks; what they raise is printed and keeps none of the others from running."""
    for hook in service.exit_hooks:
        try:
            finish(hook())
        except BaseException:
            sys.excepthook(*sys.exc_info())


def _web_driver(request, function):
    """What serves the web app that the function makes."""
    from hostd.runner.web import driver

    request.is_web = True
    try:
        return driver(function, function._hostd_notes["web"])
    except SystemExit:
        raise
    except BaseException as error:  # the user's function, and a server that does not start
        text = "web function %s: %s: %s" % (request.name, type(error).__name__, _text(error))
        raise LoadError("function_import_failed", text, error) from error


def needs_loop(function):
    """Whether calling it gives a coroutine or an async generator, as far as its code tells."""
    for _ in range(100):  # a chain of wrappers; more than this is a cycle
        inner = getattr(function, "__wrapped__", None) or getattr(function, "func", None)
        if inner is None:
            break
        function = inner
    code = getattr(function, "__code__", None)
    if code is None:
        code = getattr(getattr(type(function), "__call__", None), "__code__", None)
    return bool(code is not None and code.co_flags & (COROUTINE | ASYNC_GENERATOR))


def _imported(request):
    try:
        __import__(request.module)
    except BaseException as error:  # whatever the user's module raises is an answer
        raise _import_error(request, error) from error
    found = sys.modules[request.module]
    for part in request.qualname.split("."):
        try:
            found = getattr(found, part)
        except AttributeError:
            text = "module %s has no %s" % (request.module, request.qualname)
            hint = "is it defined under a condition that does not hold in the container?"
            raise LoadError("function_import_failed", text, None, hint) from None
    return found


def _import_error(request, error):
    if isinstance(error, ModuleNotFoundError) and error.name:
        if request.module == error.name or request.module.startswith(error.name + "."):
            text = "module %s is not in the container (looked in %s)" % (
                request.module,
                ", ".join(sys.path),
            )
            return LoadError("function_import_failed", text, error)
        text = "module %s needs module %s, which the image does not have" % (
            request.module,
            error.name,
        )
        return LoadError("function_import_failed", text, error, _install_hint(error.name))
    kind = type(error).__name__
    text = "importing module %s raised %s" % (request.module, kind)
    return LoadError("function_import_failed", text, error, _hint(error))


def _install_hint(module):
    from hostd.runner.missing import NOT_IN_EVERY_PYTHON, install_hint

    if module in NOT_IN_EVERY_PYTHON and values.version_hint():
        return values.version_hint()
    return install_hint(module)


def _hint(error):
    from hostd.runner.missing import hint_for

    if isinstance(error, (SyntaxError, ImportError, AttributeError, NameError, TypeError)):
        return values.version_hint()  # The client's Python has imported the same module.
    return hint_for(type(error).__name__, _text(error))


def _unpickled(request):
    here = "%d.%d" % sys.version_info[:2]
    if request.python and request.python != here:
        # Before unpickling: bytecode of another version can crash the interpreter.
        text = "function %s was pickled by Python %s, the image has Python %d.%d.%d" % (
            (request.name, request.python) + sys.version_info[:3]
        )
        hint = (
            'build the image with Python %s, as Image.debian_slim(python_version="%s") does, '
            "run the client with Python %s, "
            "or put the function in a module and drop serialized=True"
            % (request.python, request.python, here)
        )
        raise LoadError("version_mismatch", text, None, hint)
    from hostd.runner.envelope import loads

    try:
        return loads(request.serialized)
    except ModuleNotFoundError as error:
        text = "function %s needs module %s, which the image does not have" % (
            request.name,
            error.name,
        )
        hint = _same_version_hint(error) or _install_hint(error.name or "")
        raise LoadError("not_deserializable", text, error, hint) from error
    except BaseException as error:  # unpickling runs user code
        text = "function %s cannot be unpickled: %s: %s" % (
            request.name,
            type(error).__name__,
            _text(error),
        )
        raise LoadError("not_deserializable", text, error, _same_version_hint(error)) from error


def _same_version_hint(error):
    from hostd.runner.missing import same_version_hint

    return same_version_hint(error)


def _text(error):
    try:
        return str(error)
    except Exception:
        return "<str() of it failed>"
