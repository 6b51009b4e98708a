"""A backfill with pyarrow, and a query of its partitions with DuckDB."""

import os

import hostd

LIBRARIES = os.environ["LIBRARIES"]
app = hostd.App("partitions")
OPTIONS = {
    "cpu": 0.1,
    "scaledown_window": 600,
    "env": {"PYTHONPATH": "/lib2", "LIBRARIES": LIBRARIES},
    "volumes": {
        "/v": hostd.Volume.from_name("events", create_if_missing=True),
        "/lib2": hostd.HostDirectory(LIBRARIES, read_only=True),
    },
}


@app.function(max_containers=2, **OPTIONS)
def load(day, rows):
    import pyarrow as pa
    import pyarrow.parquet as pq

    table = pa.table({"day": [day] * rows, "n": range(rows)})
    pq.write_to_dataset(table, "/v/events", ["day"], existing_data_behavior="delete_matching")


@app.function(max_containers=1, **OPTIONS)
def total():
    import duckdb

    return duckdb.sql("select count(*) from '/v/events/*/*.parquet'").fetchall()[0][0]
