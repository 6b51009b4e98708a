"""Runs at the start of every Python process of a container (``runtime/python_hook.py``).

It installs ``runner/hub_addresses.py``, and then runs the image's own ``sitecustomize``. It must
stay valid in Python 2.
"""

import os
import sys

here = os.path.dirname(__file__)
if sys.version_info[:2] > (3, 7) and "HOSTD_HF_ENDPOINT" in os.environ:
    path = here + "/../hostd/runner/hub_addresses.py"
    names = vars(type(sys)("hostd_hub_addresses"))
    loader = sys.modules["_frozen_importlib_external"].SourceFileLoader("hook", path)
    exec(loader.get_code("hook"), names)  # noqa: S102 - an import would load the package hostd
    names["install"]()
if here in sys.path and __name__ == "sitecustomize":
    at, ours = sys.path.index(here), sys.modules.pop(__name__)
    sys.path[:] = [path for path in sys.path if path != here]
    try:
        __import__(__name__)
    except ImportError as error:
        if getattr(error, "name", __name__) != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, ours)
        sys.path.insert(at, here)
