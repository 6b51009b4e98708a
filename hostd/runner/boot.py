"""What the container's interpreter is started with: ``python3 .../hostd/runner/boot.py DIRECTORY``.

Compiled at every start, since scripts have no bytecode cache: so it is short. It must stay valid
for every Python there is, to say which version is missing. The guard is for multiprocessing, which
imports the main module again in its children.
"""

import gc
import sys
import time

if __name__ == "__main__":
    if sys.version_info < (3, 8):
        sys.exit(
            "hostd needs Python 3.8 or later in the image, this is %d.%d" % sys.version_info[:2]
        )
    started_ns = time.monotonic_ns()
    # What this process compiles dies with its container: writing it down would only cost time.
    sys.dont_write_bytecode = True
    here = __file__[: -len("/boot.py")]
    own = here[: -len("/hostd/runner")]
    if sys.path[0] == here:  # not so under PYTHONSAFEPATH
        del sys.path[0]
    sys.path.insert(0, own)
    gc.disable()
    try:  # The host provides this file if it has no bytecode for the image's Python.
        with open(sys.argv[1] + "/bytecode", "rb") as file:
            magic = sys.modules["_frozen_importlib_external"].MAGIC_NUMBER
            if file.read(len(magic)) == magic and not sys.flags.optimize:
                from marshal import loads

                code_by_path, loader = loads(file.read()), {"__name__": "image_bytecode"}
                exec(loads(code_by_path[here + "/image_bytecode.py"]), loader)
                loader["install"](own, code_by_path)
    except FileNotFoundError:
        pass
    if "functools" not in sys.modules:
        # _pickle wants its ``partial`` alone; with collections it would be a tenth of this start.
        sys.modules["functools"] = __import__("_functools")
        try:
            __import__("_pickle")
        except (ImportError, AttributeError):
            pass
        del sys.modules["functools"]
    if sys.argv[2:] == ["template"]:
        from hostd.runner.template import main
    else:
        from hostd.runner.serve import main

    gc.freeze()  # What is here stays to the end: no collection need look at it, nor the last ones.
    gc.enable()
    sys.path[0] = "/root"
    sys.path += [own + "/entry_points", own]
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(line_buffering=True)
    main(sys.argv[1], started_ns)
