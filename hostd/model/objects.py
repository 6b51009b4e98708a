"""Named objects that hold users' state: dicts, queues, secrets, volumes; and the values in them."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from hostd.model.base import AbsolutePath, DigestText, EnvMap, Name, OwnedName, Record, Reply
from hostd.model.files import SourceFile
from hostd.model.live_volumes import LiveSettings
from hostd.model.sharing import Access, Grant

ObjectKind = Literal["dict", "queue", "secret", "volume"]

VALUE_INLINE_MAX = 256 * 1024
"""Larger values are blobs: clients upload them first and send their digest."""
WAIT_S_MAX = 55.0
"""One request waits no longer; clients ask again."""

DictKey = Annotated[bytes, Meta(min_length=1, max_length=64 * 1024)]
RequestId = Annotated[str, Meta(min_length=8, max_length=64)]
"""Made by the client for one operation: asked again, the first answer is given again."""
Wait = Annotated[float, Meta(ge=0, le=WAIT_S_MAX)]
Partition = Annotated[str, Meta(max_length=64)]


class Value(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An opaque value (a pickle that only clients open): its bytes, or the blob that has them."""

    data: Annotated[bytes, Meta(max_length=VALUE_INLINE_MAX)] = b""
    blob: DigestText | None = None


class ObjectRequest(Record, frozen=True, kw_only=True):
    """Find an object by its name, or make one."""

    kind: ObjectKind
    name: OwnedName | None = None
    """None: an ephemeral one, which lives as long as its holder sends heartbeats."""
    environment: Name = "main"
    create: Literal["never", "if_missing", "new"] = "never"
    is_private: bool = False
    """The explicit form of the default: only its owner uses a new object."""
    is_protected: bool = False
    """A new object is shared with the lab for reading."""
    live: LiveSettings | None = None
    """Makes a new volume live. A versioned volume of this name is then refused."""

    @property
    def may_create(self) -> bool:
        """Return whether it can make an object. One without a name is always new."""
        return self.name is None or self.create != "never"


class ObjectInfo(Reply, frozen=True, kw_only=True):
    """An object as the API shows it."""

    id: str
    kind: ObjectKind
    name: str
    environment: str
    created_at_us: int
    is_ephemeral: bool = False
    owner: str = ""
    """Empty: it is everybody's."""
    is_private: bool = False
    """It is shared with nobody."""
    is_protected: bool = False
    """It is shared, but only for reading."""
    shared_with: list[Grant] = []
    access: Access = "own"
    """What the caller may do with it."""
    is_live: bool = False
    """The volume is a directory that all work shares, and not a series of commits."""
    kept_until_us: int | None = None
    """Of a volume that was just deleted: until when it can be brought back."""
    notes: list[str] = []
    """In the reply to its deletion: what that means for the work that refers to it."""


class RenameRequest(Record, frozen=True, kw_only=True):
    """Give an object another name."""

    name: Name


class HeartbeatRequest(Record, frozen=True, kw_only=True):
    """The holder of these ephemeral objects still lives."""

    ids: Annotated[list[str], Meta(min_length=1, max_length=1_000)]


class Done(Reply, frozen=True, kw_only=True):
    """It is done and durable."""

    count: int = 0
    """How many entries, items or objects it was about."""


class DictEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One entry of a dict; the key is the canonical pickle that clients make."""

    key: DictKey
    value: Value


class DictPut(Record, frozen=True, kw_only=True):
    """Set entries, all or none."""

    entries: Annotated[list[DictEntry], Meta(max_length=1_000)]
    only_absent: bool = False
    """Leave entries alone that are there."""
    request_id: RequestId


class DictLookup(Record, frozen=True, kw_only=True):
    """Read an entry."""

    key: DictKey


class DictPop(Record, frozen=True, kw_only=True):
    """Take an entry out."""

    key: DictKey
    request_id: RequestId


class DictFound(Reply, frozen=True, kw_only=True):
    """The value of an entry; None: there is none."""

    value: Value | None


class DictScan(Record, frozen=True, kw_only=True):
    """Read entries, oldest first, in pages."""

    after: Annotated[int, Meta(ge=0)] = 0
    """``next`` of the page before."""
    values: bool = True


class DictPage(Reply, frozen=True, kw_only=True):
    """A part of a dict."""

    entries: list[DictEntry]
    next: int | None
    """None: this was the last page."""


class QueuePut(Record, frozen=True, kw_only=True):
    """Append items, all or none."""

    items: Annotated[list[Value], Meta(min_length=1, max_length=5_000)]
    partition: Partition = ""
    partition_ttl_s: Annotated[float, Meta(ge=1, le=3_650 * 86_400)] | None = None
    """The partition is dropped when so long nothing was added."""
    wait_s: Wait = 0
    """For room."""
    request_id: RequestId


class QueueTake(Record, frozen=True, kw_only=True):
    """Take items from the front."""

    count: Annotated[int, Meta(ge=1, le=5_000)] = 1
    partition: Partition = ""
    wait_s: Wait = 0
    """For a first item."""
    request_id: RequestId


class QueueReturn(Record, frozen=True, kw_only=True):
    """Put items back that a request took, or keep it from taking any."""

    partition: Partition = ""
    request_id: RequestId


class QueueScan(Record, frozen=True, kw_only=True):
    """Read items without taking them."""

    partition: Partition = ""
    after: Annotated[int, Meta(ge=0)] = 0
    wait_s: Wait = 0


class QueueClear(Record, frozen=True, kw_only=True):
    """Drop the items of a partition, or of all."""

    partition: Partition = ""
    everything: bool = False


class QueueItems(Reply, frozen=True, kw_only=True):
    """Items, first in first."""

    items: list[Value]
    last: int = 0
    """Position of the last of them, for ``after``."""
    more: bool = False
    """There are others that did not fit the answer."""


class SecretPut(Record, frozen=True, kw_only=True):
    """Make a secret, or change one."""

    name: OwnedName
    environment: Name = "main"
    env: EnvMap
    """Environment variables of containers; nobody can read the values back."""
    mode: Literal["new", "replace", "update"] = "new"
    """``update`` keeps the variables that are not named here."""
    is_shared: bool = False
    """All users may use it. Otherwise a new one is private, and another stays as it is."""


class SecretSeal(Record, frozen=True, kw_only=True):
    """Encrypt variables for one function, without a name."""

    env: EnvMap


class SealedSecret(Reply, frozen=True, kw_only=True):
    """What ``FunctionSpec.secrets`` takes instead of an id."""

    sealed: str


class SecretInfo(Reply, frozen=True, kw_only=True):
    """A secret as the API shows it: never its values."""

    id: str
    name: str
    environment: str
    keys: list[str]
    """Empty for another user's private one."""
    created_at_us: int
    changed_at_us: int
    owner: str = ""
    is_private: bool = False
    shared_with: list[Grant] = []
    access: Access = "own"
    """What the caller may do with it."""


VolumePath = Annotated[str, Meta(min_length=1, max_length=4096, pattern=r"^[^\0]*$")]


class VolumeMount(Record, frozen=True, kw_only=True, tag_field="kind", tag="volume"):
    """A volume in a container."""

    path: AbsolutePath
    volume_id: str
    read_only: bool = False
    sub_path: str = ""
    """A directory of the volume, which is made when it is absent; empty: all of it."""


class HostMount(Record, frozen=True, kw_only=True, tag_field="kind", tag="host"):
    """A directory of the host in a container, where the configuration allows it."""

    path: AbsolutePath
    host_path: AbsolutePath
    read_only: bool = False


class BucketMount(Record, frozen=True, kw_only=True, tag_field="kind", tag="bucket"):
    """A bucket of an S3 service in a container."""

    path: AbsolutePath
    bucket: Annotated[str, Meta(min_length=1, max_length=255)]
    endpoint_url: Annotated[str, Meta(pattern=r"^https?://")] | None = None
    key_prefix: Annotated[str, Meta(pattern=r"^(.*/)?$")] = ""
    secret: str | None = None
    """With AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; None: a public bucket."""
    role_arn: Annotated[str, Meta(pattern=r"^arn:", max_length=2_048)] | None = None
    """In place of keys: a role that trusts the identity tokens of the container's environment."""
    read_only: bool = False
    requester_pays: bool = False
    force_path_style: bool = False


Mount = VolumeMount | HostMount | BucketMount


class VolumeFile(Reply, frozen=True, kw_only=True):
    """A name in a volume."""

    path: str
    type: Literal["file", "directory", "symlink", "other"]
    size_bytes: int
    mtime_ns: int
    mode: int
    target: str = ""
    """Of a link."""
    tag: str = ""
    """The tag changes with a file's content, even if the size and time do not."""


class VolumeFileList(Reply, frozen=True, kw_only=True):
    """A page of the names in one version of a volume."""

    items: list[VolumeFile]
    next_cursor: str | None
    leased_version: int | None = None
    """The version that was listed, if it has a lease and so can be named in further requests."""


class VolumeVersion(Reply, frozen=True, kw_only=True):
    """A version of a volume that can be restored."""

    version: int
    entries: int
    size_bytes: int
    writer: str
    """The container that committed it; empty: a client; ``live``: a live volume's host."""
    author: str = ""
    """The user of that container or client; empty if that is not known."""
    at_us: int
    jobs: int = 0
    """How many recorded jobs have read it."""
    models: list[str] = []
    """The models that are served from it."""
    is_retained: bool = False
    """The version is stored only for the replays of those jobs, while there is room."""


class UploadedTree(Record, frozen=True, kw_only=True):
    """Makes an upload the copy of a directory: it has times, and replaces links that it meets."""

    directory: VolumePath
    """The files' paths are relative to it, and ``.`` is this directory itself."""
    times_ns: Annotated[
        list[Annotated[int, Meta(ge=-(2**63), le=2**63 - 1)]], Meta(max_length=100_000)
    ]
    """The modification time of each file, in their order."""


class VolumeUpload(Record, frozen=True, kw_only=True):
    """Put files into a volume, all or none. Their content was uploaded before."""

    files: Annotated[list[SourceFile], Meta(min_length=1, max_length=100_000)]
    force: bool = False
    """Replace files that are there."""
    tree: UploadedTree | None = None

    def __post_init__(self) -> None:
        if self.tree is not None and len(self.tree.times_ns) != len(self.files):
            raise ValueError("tree.times_ns needs one time for each file")


class VolumeRemove(Record, frozen=True, kw_only=True):
    """Remove a file or directory."""

    path: VolumePath
    recursive: bool = False


class VolumeCopy(Record, frozen=True, kw_only=True):
    """Copy files inside a volume, as ``cp`` does."""

    sources: Annotated[list[VolumePath], Meta(min_length=1, max_length=1_000)]
    target: VolumePath
    recursive: bool = False
    version: Annotated[int, Meta(ge=1)] | None = None
    """The sources are those of this version. This brings single files back."""


class VolumeRestore(Record, frozen=True, kw_only=True):
    """Make an earlier version the newest."""

    version: int


class DeletedVolume(Reply, frozen=True, kw_only=True):
    """A deleted volume that can be brought back."""

    id: str
    name: str
    environment: str
    owner: str
    size_bytes: int
    deleted_at_us: int
    kept_until_us: int


class VolumeUndelete(Record, frozen=True, kw_only=True):
    """Bring a deleted volume back."""

    name: Name | None = None
    """None: the one it had."""


class VolumeDone(Reply, frozen=True, kw_only=True):
    """The change is durable and others see it."""

    version: int


class VolumeQuota(Record, frozen=True, kw_only=True):
    """A limit on logical bytes; None: no limit."""

    size_bytes: Annotated[int, Meta(ge=0, le=1 << 62)] | None


class VolumeUsage(Reply, frozen=True, kw_only=True):
    """What a volume takes, or all volumes of a user."""

    id: str
    name: str
    """Both empty: the volumes without an owner."""
    logical_bytes: int
    """Sizes of the files in the newest versions."""
    physical_bytes: int
    """Disk space of all versions that are kept, each blob counted once, without replicas."""
    quota_bytes: int | None
    garbage_bytes: int = 0
    """What dropped versions and copies for mounts take on the leader's disk until collected."""
