"""Moves a volume on until its earlier versions are dropped and collected."""

import io
import os
import sqlite3
from contextlib import closing

from hostd.ids import now_us
from hostd.store.files.retired_versions import retire
from hostd.store.volumes import VERSIONS_MAX


def put(volume, files):
    with volume.batch_upload(force=True) as batch:
        for path, content in files.items():
            batch.put_file(io.BytesIO(content), path)


def commit_often(volume):
    for _ in range(VERSIONS_MAX + 5):
        volume.put([{"path": "tick", "kind": "dir", "mode": 0o755}], force=True)


def retire_earlier_versions(stopped_daemon):
    """Leave each volume only its newest version, as a hundred days of further commits would."""
    with closing(sqlite3.connect(stopped_daemon.data_dir / "state.db")) as db, db:
        sql = "SELECT volume_id, max(version) FROM volume_versions GROUP BY volume_id"
        for volume_id, newest in db.execute(sql).fetchall():
            retire(db, volume_id, 0, newest - 1, at_us=now_us())


def collect_old_garbage(daemon):
    """Collect as if the grace period of every image were over, and return the images that stay."""

    def images():
        names = os.listdir(daemon.data_dir / "images")
        return [name.removesuffix(".json") for name in names if name.endswith(".json")]

    daemon.client().request("POST", "/api/v1/cas/gc", {"images": images()}, timeout=300)
    return images()
