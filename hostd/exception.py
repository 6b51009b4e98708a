"""The errors under their SDK name: ``from hostd.exception import FunctionTimeoutError``.

With Modal's other names for them, so that scripts written for it import and catch what they mean.
"""

from __future__ import annotations

from hostd.errors import (
    AlreadyExistsError,
    AuthError,
    BlobCorruptError,
    BlobError,
    BlobMissingError,
    CancelledError,
    ConfigError,
    ConflictError,
    ConnectionError,
    ContainerExitedError,
    ContainerStartError,
    DaemonStoppedError,
    DeserializationError,
    DockerfileError,
    EnterError,
    Error,
    ExecutionError,
    FileError,
    FunctionImportError,
    FunctionTimeoutError,
    ImageBuildError,
    InputCancellation,
    InternalError,
    InvalidError,
    NoCapacityError,
    NotFoundError,
    OutOfMemoryError,
    OutputExpiredError,
    PayloadTooLargeError,
    PermissionDeniedError,
    QueueFullError,
    QuotaExceededError,
    RemoteError,
    ResourceExhaustedError,
    SandboxTerminatedError,
    SandboxTimeoutError,
    SerializationError,
    StorageFullError,
    TimeoutError,
    VersionMismatchError,
)

ExecTimeoutError = TimeoutError
InternalFailure = InternalError
MountUploadTimeoutError = TimeoutError
RequestSizeError = PayloadTooLargeError
VersionError = VersionMismatchError
VolumeUploadTimeoutError = TimeoutError

# Files of sandboxes fail with Python's own errors.
SandboxFilesystemDirectoryNotEmptyError = OSError
SandboxFilesystemError = OSError
SandboxFilesystemFileTooLargeError = OSError
SandboxFilesystemIsADirectoryError = IsADirectoryError
SandboxFilesystemNotADirectoryError = NotADirectoryError
SandboxFilesystemNotFoundError = FileNotFoundError
SandboxFilesystemPathAlreadyExistsError = FileExistsError
SandboxFilesystemPermissionError = PermissionError

__all__ = [
    "AlreadyExistsError",
    "AuthError",
    "BlobCorruptError",
    "BlobError",
    "BlobMissingError",
    "CancelledError",
    "ConfigError",
    "ConflictError",
    "ConnectionError",
    "ContainerExitedError",
    "ContainerStartError",
    "DaemonStoppedError",
    "DeserializationError",
    "DockerfileError",
    "EnterError",
    "Error",
    "ExecTimeoutError",
    "ExecutionError",
    "FileError",
    "FunctionImportError",
    "FunctionTimeoutError",
    "ImageBuildError",
    "InputCancellation",
    "InternalError",
    "InternalFailure",
    "InvalidError",
    "MountUploadTimeoutError",
    "NoCapacityError",
    "NotFoundError",
    "OutOfMemoryError",
    "OutputExpiredError",
    "PayloadTooLargeError",
    "PermissionDeniedError",
    "QueueFullError",
    "QuotaExceededError",
    "RemoteError",
    "RequestSizeError",
    "ResourceExhaustedError",
    "SandboxFilesystemDirectoryNotEmptyError",
    "SandboxFilesystemError",
    "SandboxFilesystemFileTooLargeError",
    "SandboxFilesystemIsADirectoryError",
    "SandboxFilesystemNotADirectoryError",
    "SandboxFilesystemNotFoundError",
    "SandboxFilesystemPathAlreadyExistsError",
    "SandboxFilesystemPermissionError",
    "SandboxTerminatedError",
    "SandboxTimeoutError",
    "SerializationError",
    "StorageFullError",
    "TimeoutError",
    "VersionError",
    "VersionMismatchError",
    "VolumeUploadTimeoutError",
]
