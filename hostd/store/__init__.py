"""State that survives: a log of commands and the tables they make, in one SQLite file; telemetry.

``Store`` is what must not be lost (images, names, the build cache); ``History`` is what may be
(calls and containers of the past). The file formats are in ``schema.py`` and DESIGN.md.
"""

from hostd.store.change import Change
from hostd.store.dicts import ClearDict, PopEntry, PutEntries
from hostd.store.history import History, HistoryStatistics
from hostd.store.hosts import (
    EMPTIED,
    AddToken,
    AdmitHost,
    DropToken,
    FoundCluster,
    HostRole,
    HostRow,
    HostState,
    LabelHost,
    RecordHost,
    SetHostState,
    TokenRow,
)
from hostd.store.housekeeping import Housekeeper
from hostd.store.images import (
    DeleteImage,
    DropLayers,
    ExpireImages,
    ForgetUploads,
    ImageRow,
    NameImage,
    RecordImage,
    RecordLayer,
    RecordUploads,
    UnnameImage,
    Upload,
)
from hostd.store.objects import (
    CreateObject,
    DeleteObject,
    DropExpiredObjects,
    KeepObjects,
    ObjectRow,
    RenameObject,
)
from hostd.store.queues import ClearQueue, DropExpiredPartitions, PutItems, ReturnItems, TakeItems
from hostd.store.replica import ClusterView, MemberState
from hostd.store.sandboxes import (
    RecordSandbox,
    SandboxRow,
    TagSandbox,
)
from hostd.store.schema import SCHEMA_VERSION
from hostd.store.sealing import Sealer
from hostd.store.secrets import SecretRow, WriteSecret
from hostd.store.snapshot import StateCopy
from hostd.store.store import Store, StoreStatistics
from hostd.store.traces import RecordTrace, TraceRow
from hostd.store.users import (
    AddUser,
    AddUserToken,
    ChangeUser,
    DeleteUser,
    DropUserToken,
    UserRow,
    UserTokenRow,
)
from hostd.store.volumes import CommitVolume, VersionRow

__all__ = [
    "EMPTIED",
    "SCHEMA_VERSION",
    "AddToken",
    "AddUser",
    "AddUserToken",
    "AdmitHost",
    "Change",
    "ChangeUser",
    "ClearDict",
    "ClearQueue",
    "ClusterView",
    "CommitVolume",
    "CreateObject",
    "DeleteImage",
    "ExpireImages",
    "DeleteObject",
    "DeleteUser",
    "DropExpiredObjects",
    "DropExpiredPartitions",
    "DropLayers",
    "DropToken",
    "DropUserToken",
    "ForgetUploads",
    "FoundCluster",
    "History",
    "HistoryStatistics",
    "HostRole",
    "HostRow",
    "HostState",
    "Housekeeper",
    "ImageRow",
    "KeepObjects",
    "LabelHost",
    "MemberState",
    "NameImage",
    "ObjectRow",
    "PopEntry",
    "PutEntries",
    "PutItems",
    "RecordHost",
    "RecordImage",
    "RecordLayer",
    "RecordSandbox",
    "RecordTrace",
    "RecordUploads",
    "RenameObject",
    "ReturnItems",
    "SandboxRow",
    "Sealer",
    "SecretRow",
    "SetHostState",
    "StateCopy",
    "Store",
    "StoreStatistics",
    "TagSandbox",
    "TakeItems",
    "TokenRow",
    "TraceRow",
    "UnnameImage",
    "Upload",
    "UserRow",
    "UserTokenRow",
    "VersionRow",
    "WriteSecret",
]
