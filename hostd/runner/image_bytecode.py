"""Compiles hostd's modules with an image's Python, and imports them from the result.

As a program, it prints that result in Base64 (``agent/functions/image_bytecode.py``). The result
contains this module too, so that ``boot.py`` can call ``install`` without compiling anything.
"""

import marshal
import os
import sys
from _frozen_importlib_external import MAGIC_NUMBER, FileFinder, SourceFileLoader

TYPE_CHECKING = False  # Importing typing would slow each start down.
if TYPE_CHECKING:
    from types import CodeType

LINE_BYTES = 32 * 1024
PACKAGES = ("hostd", "cloudpickle")
UNNEEDED = ("cli", "slurm", "project", "library_copies")
"""No function imports these folders at its start."""


def install(lib: str, code_by_path: "dict[str, bytes]") -> None:
    """Let the modules below ``lib`` come from their marshalled code."""

    class Loader(SourceFileLoader):
        def get_code(self, fullname: str) -> "CodeType | None":
            code = code_by_path.get(self.path)
            return super().get_code(fullname) if code is None else marshal.loads(code)

    def finder_for(path: str) -> FileFinder:
        if path != lib and not path.startswith(tuple(f"{lib}/{name}" for name in PACKAGES)):
            raise ImportError  # Python then asks its next hook.
        return FileFinder(path, (Loader, [".py"]))

    sys.path_hooks.insert(0, finder_for)
    # Python has made a finder for the script's own path, and may have made others.
    sys.path_importer_cache.pop(f"{lib}/hostd/runner", None)


def main(lib: str) -> None:
    """Print this Python's magic number, and the marshalled code of each module by its path."""
    import base64

    code_by_path = {}
    for package in PACKAGES:
        for directory, folders, names in os.walk(f"{lib}/{package}"):
            folders[:] = [name for name in folders if name not in UNNEEDED]
            for path in (f"{directory}/{name}" for name in names if name.endswith(".py")):
                try:
                    code = SourceFileLoader("module", path).get_code("module")
                except SyntaxError:
                    continue  # The SDK needs a newer Python than the runner does.
                code_by_path[path] = marshal.dumps(code)
    text = base64.b64encode(MAGIC_NUMBER + marshal.dumps(code_by_path))
    for start in range(0, len(text), LINE_BYTES):
        sys.stdout.buffer.write(text[start : start + LINE_BYTES] + b"\n")


if __name__ == "__main__":
    main(sys.argv[1])
