"""Which bucket is mounted, and how. Apart from ``bucket.py``: the daemon need not load boto3."""

from __future__ import annotations

import msgspec


class BucketOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Which bucket, and how it is asked."""

    bucket: str
    endpoint_url: str | None = None
    key_prefix: str = ""
    """Ends with ``/`` when there is one; only keys below it are seen."""
    read_only: bool = False
    requester_pays: bool = False
    force_path_style: bool = False
    env: dict[str, str] = {}
    """Variables of the user's secret."""
    role_arn: str | None = None
    token_file: str = ""
    """In place of keys: a role, and the identity token for it, which somebody keeps fresh."""
