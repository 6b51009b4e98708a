"""Runs in a container of the story test: ``file_writer.py TOP STEPS``.

It prints which lines it has written, and which it has read and then destroyed on purpose.
"""

import contextlib
import json
import os
import shutil
import sys
from pathlib import Path

top, written, destroyed = Path(sys.argv[1]), [], []


def write(path, line, padding, *, appends):
    path.parent.mkdir(parents=True, exist_ok=True)
    # The file stays open in between, so what is read is what is overwritten.
    with path.open("a+") as file:
        if not appends:
            file.seek(0)
            destroyed.extend(file.read().split())
            file.truncate(0)
        file.write(line + " " * padding + "\n")
    written.append(line)


def delete(path, unique):
    if "HOSTD_WORKSPACE" in os.environ:  # Others' files may appear under the old name at any time.
        path = Path(shutil.move(path, top / f"trash-{unique}"))
    for each in [path, *path.rglob("*")][::-1]:
        if each.is_dir():
            each.rmdir()
        else:
            destroyed.extend(each.read_text().split())
            each.unlink()


for verb, name, line, padding in json.loads(sys.argv[2]):
    with contextlib.suppress(FileNotFoundError):
        if verb == "rename":
            shutil.move(top / name, top / f"moved-{line}")
        elif verb == "delete":
            delete(top / name, line)
        else:
            write(top / name, line, padding, appends=verb == "append")
print(json.dumps([written, destroyed]))
