"""What administrators send to add, change, check and bake cloud pools."""

from __future__ import annotations

from hostd.model.base import Record


class AccessKey(Record, frozen=True, kw_only=True, tag_field="kind", tag="access_key"):
    """Of an IAM user of AWS."""

    id: str
    secret: str

    def __repr__(self) -> str:
        return f"AccessKey({self.id})"


class ServiceAccount(Record, frozen=True, kw_only=True, tag_field="kind", tag="service_account"):
    """From the key file of a service account of Google."""

    email: str
    private_key: str
    token_uri: str = "https://oauth2.googleapis.com/token"  # noqa: S105

    def __repr__(self) -> str:
        return f"ServiceAccount({self.email})"


Credentials = AccessKey | ServiceAccount
