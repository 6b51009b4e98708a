"""A state of schema 8 in memory, for the tests of the steps that follow it."""

import json

from hostd.migrations.state import schema_8
from hostd.store import schema

JOB_APP = {"functions": [{"module": "hostd.sdk.job", "image_id": "im-1", "labels": {"a": "b"}}]}


class OldState:
    """A state of schema 8. Columns that a test does not name are empty or zero."""

    def __init__(self, db):
        self.db = db
        schema_8.migrate(db)
        db.execute("PRAGMA user_version = 8")

    def add(self, table, **values):
        if table == "jobs":
            values.setdefault("program", "{}")
        for _, name, kind, is_required, _, is_key in self.rows(f"PRAGMA table_info({table})"):
            if is_required and not is_key:
                values.setdefault(name, {"TEXT": "", "BLOB": b""}.get(kind, 0))
        marks = ", ".join("?" * len(values))
        sql = f"INSERT INTO {table} ({', '.join(values)}) VALUES ({marks})"
        self.db.execute(sql, tuple(values.values()))

    def add_job(self, terms="{}", **values):
        self.add("jobs", id="fc-1", terms=terms, **values)

    def add_attempt(self, number, **values):
        key = f"ct-{number}"
        self.add("job_attempts", container_id=key, job_id="fc-1", number=number, **values)

    def add_call(self, app=JOB_APP, **values):
        self.add("apps", id="ap-1", name="train", environment="main", version=1)
        self.add("app_versions", app_id="ap-1", version=1, definition=json.dumps(app).encode())
        self.add("calls", id="fc-1", app_id="ap-1", function_id="fu-1", function="job", **values)

    def rows(self, sql):
        return self.db.execute(sql).fetchall()

    def migrated(self, sql):
        schema.migrate(self.db, identity="test")
        return self.rows(sql)
