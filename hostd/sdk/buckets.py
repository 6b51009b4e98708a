"""CloudBucketMount: a bucket of S3, R2, GCS or MinIO in a container."""

from __future__ import annotations

from hostd.errors import InvalidError
from hostd.sdk.arguments import checked_class
from hostd.sdk.options import flag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.sdk.client import Client
    from hostd.sdk.secrets import Secret


@checked_class
class CloudBucketMount:
    """For ``volumes={"/bucket": hostd.CloudBucketMount("name", secret=…)}``.

    The secret has AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (and AWS_REGION), or
    GOOGLE_ACCESS_KEY_ID and GOOGLE_ACCESS_KEY_SECRET. A file that a program wrote is in the bucket
    when it was closed. With ``oidc_auth_role_arn`` the host assumes that role and needs no keys.
    """

    def __init__(
        self,
        bucket_name: str,
        bucket_endpoint_url: str | None = None,
        key_prefix: str | None = None,
        secret: Secret | None = None,
        oidc_auth_role_arn: str | None = None,
        read_only: bool = False,
        requester_pays: bool = False,
        force_path_style: bool = False,
    ) -> None:
        if oidc_auth_role_arn is not None and not oidc_auth_role_arn.startswith("arn:"):
            raise InvalidError(
                f"oidc_auth_role_arn is {oidc_auth_role_arn!r:.80}, expected the ARN of a role",
                hint="such as arn:aws:iam::123456789012:role/lab",
            )
        if not isinstance(bucket_name, str) or not bucket_name or "/" in bucket_name:
            raise InvalidError(f"bucket_name is {bucket_name!r:.80}, expected the name of a bucket")
        if key_prefix and not key_prefix.endswith("/"):
            raise InvalidError(
                f"key_prefix is {key_prefix!r:.80}, expected a text that ends with /"
            )
        if requester_pays and secret is None and oidc_auth_role_arn is None:
            raise InvalidError("requester_pays=True needs a secret= with credentials")
        self.bucket_name = bucket_name
        self.bucket_endpoint_url = bucket_endpoint_url
        self.key_prefix = key_prefix
        self.secret = secret
        self.oidc_auth_role_arn = oidc_auth_role_arn
        self.read_only = flag("read_only", read_only)
        self.requester_pays = flag("requester_pays", requester_pays)
        self.force_path_style = flag("force_path_style", force_path_style)

    def mount_record(self, path: str, client: Client, environment: str) -> dict[str, object]:
        """The mount in the specification of a function."""
        return {
            "kind": "bucket",
            "path": path,
            "bucket": self.bucket_name,
            "endpoint_url": self.bucket_endpoint_url,
            "key_prefix": self.key_prefix or "",
            "secret": self.secret and self.secret.reference(client, environment),
            "role_arn": self.oidc_auth_role_arn,
            "read_only": self.read_only,
            "requester_pays": self.requester_pays,
            "force_path_style": self.force_path_style,
        }

    def __repr__(self) -> str:
        return f"hostd.CloudBucketMount({self.bucket_name!r})"
