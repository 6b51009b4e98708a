"""From PostgreSQL to a nightly table and its dashboard, with DuckDB, dbt and Streamlit.

    hostctl secret create shop-db PGHOST=db.lab PGDATABASE=shop PGUSER=reader PGPASSWORD=-
    hostctl deploy examples/warehouse/pipeline.py
    hostctl schedule run warehouse.nightly --from 2027-01-01 --to 2027-01-07 --parallel 4

Each run copies the orders of the day before its due time into Parquet files, and lets dbt replace
that day in the table daily_sales. So days can run in any order, side by side, and again.
shop.sql makes a database to try it with, and `hostctl manual nightly-pipeline` has all the steps.
"""

import fcntl
import json
import os
import shutil
import subprocess
import tempfile
from datetime import date, datetime, timedelta
from pathlib import Path

import hostd

HERE = Path(__file__).parent
DBT = str(HERE / "transforms")
DATA = Path(os.environ.get("WAREHOUSE_DIR", "/data"))
TIME_ZONE = "Europe/Berlin"
REGIONS = ("north", "south", "west")

# Containers have this file in /root, so HERE finds the other files there as it does on a laptop.
image = (
    hostd.Image.debian_slim()
    .uv_pip_install(requirements=[HERE / "requirements.txt"])
    .add_local_dir(DBT, "/root/transforms")
    .add_local_file(HERE / "dashboard.py", "/root/dashboard.py")
)
app = hostd.App("warehouse", image=image)
tables = hostd.Volume.from_name("warehouse", create_if_missing=True)
database = hostd.Secret.from_name("shop-db", required_keys=["PGHOST", "PGPASSWORD"])

# PostgreSQL begins a day at midnight in the connection's time zone, also a day of 23 or 25 hours.
ORDERS_OF_A_DAY = """
    COPY (
        SELECT id, region, product, amount FROM orders
        WHERE region = %(region)s AND ordered_at >= %(day)s AND ordered_at < %(day)s + 1
        ORDER BY id
    ) TO STDOUT (FORMAT csv, HEADER)
"""
COLUMNS = {"id": "BIGINT", "region": "TEXT", "product": "TEXT", "amount": "DECIMAL(12, 2)"}


@app.function(schedule=hostd.Cron("30 2 * * *", timezone=TIME_ZONE), timeout=3 * 3_600)
def nightly(due: datetime) -> None:
    """Load the day before the due time. The clock would name another day in a late run."""
    day = due.date() - timedelta(days=1)
    counts = list(extract.map(REGIONS, kwargs={"day": day}))
    transform.remote(day)
    print(f"{day}: loaded {sum(counts)} orders")


@app.function(
    volumes={"/data": tables},
    secrets=[database],
    timeout=1_800,
    retries=2,
    max_containers=4,  # This limits the connections to the database, also in a backfill.
)
def extract(region: str, day: date) -> int:
    """Replace the Parquet file of one region and day, and return its number of orders."""
    import duckdb
    import psycopg

    with tempfile.TemporaryDirectory() as work:
        rows, parquet = Path(work, "orders.csv"), Path(work, "orders.parquet")
        # psycopg takes the address and the password from the secret's variables.
        with (
            psycopg.connect(options=f"-c timezone={TIME_ZONE}") as connection,
            connection.cursor().copy(ORDERS_OF_A_DAY, {"region": region, "day": day}) as copy,
            rows.open("wb") as file,
        ):
            file.writelines(copy)
        with duckdb.connect() as duck:
            orders = duck.read_csv(str(rows), header=True, columns=COLUMNS, auto_detect=False)
            orders.write_parquet(str(parquet))
            count = len(duck.read_parquet(str(parquet)))
        publish(parquet, DATA / "orders" / day.isoformat() / f"{region}.parquet")
    return count


@app.function(volumes={"/data": tables}, timeout=1_800, max_containers=1)
def transform(day: date) -> None:
    """Let dbt replace one day in a copy of the warehouse, and publish that if its tests pass."""
    from dbt.cli.main import dbtRunner

    warehouse = DATA / "warehouse.duckdb"
    with (DATA / "warehouse.lock").open("w") as lock, tempfile.TemporaryDirectory() as work:
        # During a deploy, each version has a container. The lock lets them take turns, also on
        # different hosts, so that neither undoes the other's day.
        fcntl.flock(lock, fcntl.LOCK_EX)
        draft = Path(work, warehouse.name)
        if warehouse.exists():
            shutil.copyfile(warehouse, draft)
        variables = {"day": str(day), "orders": str(DATA / "orders"), "draft": str(draft)}
        options = ["--project-dir", DBT, "--profiles-dir", DBT, "--vars", json.dumps(variables)]
        built = dbtRunner().invoke(["build", *options, "--target-path", work, "--log-path", work])
        if not built.success:
            raise RuntimeError(f"dbt has failed for {day}") from built.exception
        publish(draft, warehouse)


def publish(source: Path, target: Path) -> None:
    """Replace a file in one step, so that a reader gets either the old one or the new one."""
    target.parent.mkdir(parents=True, exist_ok=True)
    partial = target.with_name(f"{target.name}.part")
    shutil.copyfile(source, partial)
    partial.replace(target)


@app.function(volumes={"/data": tables.with_mount_options(read_only=True)})
@hostd.web_server(8501, startup_timeout=120)
def dashboard() -> None:
    """Serve the dashboard to the app's owner, and to those with whom the app is shared."""
    # Without these, Streamlit sends usage statistics, and asks a website for its own address.
    options = ["--browser.gatherUsageStats=false", "--logger.hideWelcomeMessage=true"]
    subprocess.Popen(
        ["streamlit", "run", "--server.headless=true", *options, HERE / "dashboard.py"]
    )
