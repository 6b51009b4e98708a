"""A real S3 service: SeaweedFS from conda-forge, which ``make setup`` provides."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from tests.cluster.lab import wait_for
from tests.daemon_process import free_port
from tests.support.programs import require

KEYS = {"AWS_ACCESS_KEY_ID": "lab", "AWS_SECRET_ACCESS_KEY": "lab-secret"}
BUCKET = "lab"
_MAKE_BUCKET = f"""
import boto3, sys
client = boto3.client("s3", endpoint_url=sys.argv[1], region_name="us-east-1")
if not client.list_buckets()["Buckets"]:
    client.create_bucket(Bucket="{BUCKET}")
client.put_object(Bucket="{BUCKET}", Key="ready", Body=bytes(5000))
"""


@contextmanager
def seaweed(directory, *, address="127.0.0.1", prefix=()):
    """Yield the URL and process of a service with one bucket. ``prefix`` enters a namespace."""
    program = require("weed")
    directory.mkdir(exist_ok=True)
    keys = dict(zip(("accessKey", "secretKey"), KEYS.values(), strict=True))
    identity = {"name": "lab", "credentials": [keys], "actions": ["Admin", "Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    parts = ("master", "volume", "filer", "s3")
    options = {f"{part}.{port}": free_port() for part in parts for port in ("port", "port.grpc")}
    options |= {"dir": ".", "ip": "127.0.0.1", "ip.bind": "127.0.0.1", "s3.ip.bind": address}
    options |= {"s3": "true", "s3.config": "s3.json", "s3.port.iceberg": 0}
    options |= {"s3.localSocket": "s3.sock", "filer.localSocket": "filer.sock"}
    options |= {"master.telemetry": "false", "master.peers": "none", "volume.max": 50}
    options |= {"master.volumeSizeLimitMB": 256}
    command = [*prefix, program, "server", *(f"-{key}={value}" for key, value in options.items())]
    url = f"http://{address}:{options['s3.port']}"
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(
            command, cwd=directory, stdout=log, stderr=log, env={"PATH": os.environ["PATH"]}
        ) as process,
    ):

        def takes_writes():
            assert process.poll() is None, (directory / "log").read_text()[-3000:]
            make = [*prefix, sys.executable, "-c", _MAKE_BUCKET, url]
            environ = {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true", **KEYS}
            return not subprocess.run(
                make, env=environ, capture_output=True, check=False
            ).returncode

        try:
            wait_for("SeaweedFS takes writes", takes_writes)
            yield SimpleNamespace(url=url, process=process)
        finally:
            process.kill()
            for part in parts:  # No option moves these.
                name = f"seaweedfs-{part}-grpc-{options[f'{part}.port']}.sock"
                Path("/tmp", name).unlink(missing_ok=True)
