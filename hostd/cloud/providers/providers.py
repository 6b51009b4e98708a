"""Opens the provider of a pool. Its module is imported only then: boto3 takes long, and memory."""

from __future__ import annotations

import asyncio
import importlib

from hostd.clock import Clock
from hostd.cloud.providers.provider import Account, CloudError
from hostd.model.cloud import Pool
from hostd.model.cloud_setup import AccessKey, Credentials


async def open_provider(
    pool: Pool, cluster: str, credentials: Credentials, clock: Clock
) -> Account:
    """The pool's cloud, asked with these credentials and no others. Sends nothing yet."""
    if isinstance(credentials, AccessKey) != (pool.provider == "aws"):
        raise CloudError(
            "setup",
            f"the credentials of pool {pool.name} are not those of {pool.provider}",
            hint="aws takes an access key, gcp the key file of a service account",
        )
    name = f"hostd.cloud.providers.{pool.provider}.{pool.provider}"
    module = await asyncio.to_thread(importlib.import_module, name)
    provider: Account = module.open_account(pool, cluster, credentials, clock)
    return provider
