"""Calls to AWS with one access key, and what its refusals mean.

Nothing of this host is used: no variable, no file in ``~/.aws``, no metadata service.
"""

from __future__ import annotations

import asyncio
import functools
import os
import threading
from typing import Any

import boto3
import botocore.session
from botocore.config import Config
from botocore.credentials import CredentialResolver
from botocore.exceptions import BotoCoreError, ClientError, ParamValidationError
from botocore.parsers import ResponseParserError

from hostd.cloud.providers.common import did_you_mean
from hostd.cloud.providers.provider import CloudError, RefusalKind
from hostd.cloud.trust import trusted_bundle
from hostd.model.cloud import Pool
from hostd.model.cloud_setup import AccessKey

CONNECT_S, READ_S = 10, 30
PAGES_MAX = 1_000
PRICING_REGION = "us-east-1"

_KINDS: dict[RefusalKind, tuple[str, ...]] = {
    "no_capacity": (
        "InsufficientInstanceCapacity",
        "InsufficientHostCapacity",
        "InsufficientCapacity",
        "InsufficientVolumeCapacity",
        "InsufficientFreeAddressesInSubnet",
        "UnfulfillableCapacity",
        "Unsupported",
        "SpotMaxPriceTooLow",
    ),
    "quota": (
        "VcpuLimitExceeded",
        "MaxSpotInstanceCountExceeded",
        "InstanceLimitExceeded",
        "VolumeLimitExceeded",
        "MaxIOPSLimitExceeded",
    ),
    "unverified": ("PendingVerification",),
    "throttled": (
        "RequestLimitExceeded",
        "RequestResourceCountExceeded",
        "Throttling",
        "ThrottlingException",
        "TooManyRequestsException",
    ),
    # Each says that an earlier request with the same token made an instance.
    "unknown": ("IdempotentParameterMismatch", "IdempotentInstanceTerminated"),
}
DENIED = ("UnauthorizedOperation", "AccessDenied", "AccessDeniedException")
_WRONG_KEY = (
    "AuthFailure",
    "InvalidClientTokenId",
    "SignatureDoesNotMatch",
    "InvalidSignatureException",
    "UnrecognizedClientException",
)
QUOTA_HINT = "ask for more in the AWS console, under Service Quotas, Amazon EC2"
_HINTS = {
    **dict.fromkeys(DENIED, "attach the policy that `hostctl cloud policy aws` prints"),
    **dict.fromkeys(
        _WRONG_KEY,
        "check the access key and its secret, and that the account has this region enabled;"
        " `hostctl cloud set POOL --credentials` takes a new key",
    ),
    "PendingVerification": "AWS usually finishes its check within minutes; else ask its support",
    "AuthFailure.ServiceLinkedRoleCreationNotPermitted": "the account has never used spot: run"
    " `aws iam create-service-linked-role --aws-service-name spot.amazonaws.com` once",
    "InvalidGroup.NotFound": "give --firewall a group of this region, or '' for hostd's own",
    "InvalidSubnetID.NotFound": "give --subnet the id of a subnet in this region",
    "ParameterNotFound": "this region lacks the default image: give one with --image",
    "RequestExpired": "set this host's clock right",
    "OptInRequired": "accept the image's terms in the AWS Marketplace, or enable the region",
}
_making = threading.Lock()
"""A session is not for two threads at once; its clients are."""


@functools.cache
def _session() -> Any:
    """One for all pools, so that EC2's large model is read once."""
    nowhere = (None, None, os.devnull, None)
    session = botocore.session.Session(
        session_vars={
            "profile": (None, None, None, None),
            "config_file": nowhere,
            "credentials_file": nowhere,
        }
    )
    session.register_component("credential_provider", CredentialResolver([]))
    return boto3.session.Session(botocore_session=session)


def _kind_of(code: str, status: int) -> RefusalKind:
    for kind, codes in _KINDS.items():
        if code in codes:
            return kind
    # EC2 has dozens of further codes in these two families.
    if code.endswith(("LimitExceeded", "CountExceeded")):
        return "quota"
    if code.startswith("Insufficient") and code.endswith("Capacity"):
        return "no_capacity"
    return "setup" if 400 <= status < 500 and not code.isdigit() else "unknown"


def _refusal(operation: str, error: ClientError) -> CloudError:
    said = error.response.get("Error", {})
    code = str(said.get("Code", ""))
    status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 500)
    kind = _kind_of(code, status)
    # What follows there is a kilobyte that only AWS can decode.
    words = str(said.get("Message", "")).partition(" Encoded authorization failure")[0]
    text = f"AWS answered {operation} with {code}: {words.rstrip('.')}"
    hint = QUOTA_HINT if kind == "quota" else _HINTS.get(code)
    return CloudError(kind, text, hint=hint, cause=code)


class Api:
    """The services of one region. botocore repeats nothing: the caller knows what may be."""

    def __init__(self, pool: Pool, key: AccessKey) -> None:
        self._pool, self._key = pool, key
        self._clients: dict[str, Any] = {}

    def _client(self, service: str) -> Any:
        with _making:
            if service not in self._clients:
                self._clients[service] = self._new_client(service)
            return self._clients[service]

    def _new_client(self, service: str) -> Any:
        session, pool = _session(), self._pool
        known = [
            region
            for partition in session.get_available_partitions()
            for region in session.get_available_regions("ec2", partition)
        ]
        if pool.region not in known:
            hint = did_you_mean(pool.region, known)
            raise CloudError("setup", f"AWS has no region {pool.region}", hint=hint)
        config = Config(
            connect_timeout=CONNECT_S,
            read_timeout=READ_S,
            retries={"total_max_attempts": 1, "mode": "standard"},
            defaults_mode="legacy",  # "auto" would ask the metadata service.
            ignore_configured_endpoint_urls=True,
            proxies={} if pool.endpoint_url else None,
        )
        return session.client(
            service,
            region_name=PRICING_REGION if service == "pricing" else pool.region,
            endpoint_url=pool.endpoint_url or None,
            aws_access_key_id=self._key.id,
            aws_secret_access_key=self._key.secret,
            verify=trusted_bundle(pool.endpoint_url, os.environ.get("AWS_CA_BUNDLE")),
            config=config,
        )

    def _call(self, service: str, method: str, arguments: dict[str, Any]) -> dict[str, Any]:
        operation = method.title().replace("_", "")
        try:
            return dict(getattr(self._client(service), method)(**arguments))
        except ClientError as error:
            raise _refusal(operation, error) from None
        except ParamValidationError as error:
            raise CloudError("setup", f"{operation} cannot be asked: {error}") from None
        except (BotoCoreError, ResponseParserError) as error:
            text = f"AWS did not answer {operation}: {' '.join(str(error).split())[:300]}"
            raise CloudError("unknown", text, hint="can this host reach the cloud?") from None

    async def call(self, service: str, method: str, **arguments: Any) -> dict[str, Any]:
        """One request, by boto3's names."""
        return await asyncio.to_thread(self._call, service, method, arguments)

    async def every(self, method: str, key: str, **arguments: Any) -> list[dict[str, Any]]:
        """The items of all pages of one of EC2's listings."""
        items: list[dict[str, Any]] = []
        for _ in range(PAGES_MAX):
            page = await self.call("ec2", method, **arguments)
            items += page[key]
            if not page.get("NextToken"):
                return items
            arguments["NextToken"] = page["NextToken"]
        raise CloudError("unknown", f"AWS's list of {key} does not end")

    def close(self) -> None:
        """Free its connections."""
        for client in list(self._clients.values()):
            client.close()


def filters(wanted: dict[str, str | list[str]]) -> list[dict[str, Any]]:
    """As EC2's listings take them."""
    return [
        {"Name": name, "Values": [values] if isinstance(values, str) else values}
        for name, values in wanted.items()
    ]


def tagged(tags: dict[str, str], *resources: str) -> list[dict[str, Any]]:
    """``TagSpecifications`` that give these tags to each kind of resource."""
    pairs = [{"Key": key, "Value": value} for key, value in tags.items()]
    return [{"ResourceType": resource, "Tags": pairs} for resource in resources]
