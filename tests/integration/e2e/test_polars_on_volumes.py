"""The manual's ways to read a volume with Polars give what a plain directory gives."""

import re
from pathlib import Path

import pytest

pytestmark = [pytest.mark.long, pytest.mark.whole_image]

MANUAL = Path(__file__).parents[3] / "docs/reference/sdk.md"
PROGRAM = """
import hostd

app = hostd.App("polars-on-volumes")
image = hostd.Image.debian_slim().pip_install("polars", "fsspec", "pyarrow")
volume = hostd.Volume.from_name("warehouse", create_if_missing=True)

@app.function(image=image, volumes={{"/data": volume}})
def compare():
    import polars as pl

    sales = pl.DataFrame({{"day": [1, 1, 2], "amount": [5, 6, 7]}})
    sales.write_parquet("/data/sales", partition_by="day")
    volume.commit()
    names = {{}}
    exec({example!r}, names)
    plain = pl.read_parquet("/data/sales/**/*.parquet").to_dicts()
    assert plain == sales.to_dicts()
    assert names["sales"].to_dicts() == plain
    assert names["second_day"].to_dicts() == plain[2:]
"""


def test_the_manuals_example_reads_files_by_wildcards_and_by_partitions(daemon, tmp_path):
    (example,) = re.findall(
        r"(?s)```python\n(import fsspec\nimport polars.*?)```", MANUAL.read_text()
    )
    (tmp_path / "tables.py").write_text(PROGRAM.format(example=example))
    try:
        done = daemon.hostctl("run", "tables.py::compare", cwd=tmp_path, timeout_s=600)
    finally:
        daemon.hostctl("volume", "delete", "warehouse", "-y")
    assert done.returncode == 0, done.stderr
