"""The lab's own SSH key, which an admin gives to a provider so that ``host add`` can log in.

It is derived from the cluster's secret key. So it needs no place in the state, and is the same for
every leader and after a restore.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from hostd.cloud.bootstrap.user_data import pair_of
from hostd.store import Sealer


@dataclass(frozen=True, slots=True, kw_only=True)
class LabKey:
    """Both halves, in OpenSSH's formats."""

    private: str = field(repr=False)
    public: str
    """This is a whole line of ``authorized_keys``."""


def lab_key_of(sealer: Sealer) -> LabKey:
    """Return the key of the lab that has this secret key."""
    seed = bytes.fromhex(sealer.sign("ssh key"))
    private, public = pair_of(Ed25519PrivateKey.from_private_bytes(seed))
    return LabKey(private=private, public=f"{public} hostd-lab")
