"""Functions that import scikit-learn, for ``forked_starts``."""

from __future__ import annotations

import time

import hostd

app = hostd.App("forked")
image = hostd.Image.debian_slim().pip_install("scikit-learn")

with image.imports():
    if not hostd.is_local():
        import sklearn.linear_model  # type: ignore[import-not-found,import-untyped,unused-ignore]


@app.function(image=image, enable_memory_snapshot=True, single_use_containers=True)
def forked(value: int) -> int:
    assert sklearn.linear_model.Ridge
    return value


@app.function(image=image, single_use_containers=True)
def ordinary(value: int) -> int:
    assert sklearn.linear_model.Ridge
    return value


@app.function(image=image, enable_memory_snapshot=True, single_use_containers=True)
def staying(_: int) -> None:
    time.sleep(60)


@app.function(image=image)
def plain_import_s() -> float:
    import subprocess
    import sys

    begin = time.perf_counter()
    subprocess.run([sys.executable, "-c", "import sklearn.linear_model"], check=True)
    return time.perf_counter() - begin
