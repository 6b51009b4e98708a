"""A bucket of an S3 service as files and directories. Blocking; for threads.

Objects have no directories: one exists while a key begins with its path. ``mkdir`` writes an empty
object ``path/`` as a mark, as other tools do.

Credentials are those of the user's secret or role, or none. Never those of this host: its
environment, files and instance role belong to the administrator.
"""

from __future__ import annotations

import base64
import errno
import hashlib
import os
import sys
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import closing
from functools import cached_property
from typing import Any, BinaryIO, Final
from urllib.parse import urlsplit

import boto3
import botocore.session
from boto3.s3.transfer import TransferConfig
from botocore import UNSIGNED
from botocore.config import Config
from botocore.credentials import AssumeRoleWithWebIdentityProvider, CredentialResolver
from botocore.exceptions import BotoCoreError, ClientError
from urllib3.exceptions import HTTPError

from hostd.cloud.buckets.blob_place import Entry, Progress, name_at
from hostd.cloud.buckets.bucket_options import BucketOptions
from hostd.cloud.trust import trusted_bundle

CONNECTIONS: Final = 16
TIMEOUT_S: Final = 20
TRIES: Final = 4
HASH_BYTES: Final = 1 << 20
PART_BYTES_MIN, PARTS_MAX = 8 << 20, 10_000
SINGLE_BYTES_MAX: Final = 1 << 20
"""Files up to this size are stored without the threads of a managed transfer."""
PIECE_BYTES: Final = 256 << 10
DEFAULT_REGION: Final = "us-east-1"
_AWS_DOMAINS: Final = (".amazonaws.com", ".amazonaws.com.cn")
_REGION_HEADER: Final = "x-amz-bucket-region"
_WRONG_REGION: Final = (301, 400)
_ERRNO: Final = {
    "404": errno.ENOENT,
    "NoSuchKey": errno.ENOENT,
    "NoSuchUpload": errno.ENOENT,
    "NoSuchBucket": errno.ENOENT,
    "InvalidRange": errno.ERANGE,
    "403": errno.EACCES,
    "AccessDenied": errno.EACCES,
    "InvalidAccessKeyId": errno.EACCES,
    "SignatureDoesNotMatch": errno.EACCES,
}


class BucketError(OSError):
    """What the service answered, as an errno."""


class _Pieces:
    """Lets boto3 read pieces of any sizes as it reads a pipe."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = b""

    def read(self, count: int = sys.maxsize) -> bytes:
        parts, size = [self._rest], len(self._rest)
        while size < count and (piece := next(self._pieces, None)) is not None:
            parts.append(piece)
            size += len(piece)
        data = b"".join(parts)
        self._rest = data[count:]
        return data[:count]


class Bucket:
    """Paths are relative, without a slash at either end; ``""`` is the top."""

    def __init__(self, options: BucketOptions) -> None:
        self._options = options
        self.listed = 0
        self._extra = {"RequestPayer": "requester"} if options.requester_pays else {}
        self._client = _client(options)
        self._client.meta.events.register("response-received.s3", self._note_region)
        self._named_region = ""
        """The region that the service has named when it refused a request for another one."""

    def find(self, path: str) -> Entry | None:
        """What lies at a path."""
        name = path.rpartition("/")[2]
        if not path:
            return Entry("", is_directory=True)
        if (found := self.stat(path)) is not None:
            return found
        below = self._call("list_objects_v2", Prefix=self._key(path) + "/", MaxKeys=1)
        return Entry(name, is_directory=True) if below.get("KeyCount") else None

    def stat(self, path: str) -> Entry | None:
        """Return a file's size and time, or None if it is not there."""
        try:
            found = self._call("head_object", Key=self._key(path))
        except BucketError as error:
            if error.errno != errno.ENOENT:
                raise
            return None
        mtime_ns = int(found["LastModified"].timestamp() * 1e9)
        return Entry(path.rpartition("/")[2], size=found["ContentLength"], mtime_ns=mtime_ns)

    def sizes(self, directory: str) -> dict[str, int]:
        """Of all files below a directory, by path."""
        start = len(self._options.key_prefix)
        pages = self._pages(Prefix=self._key(directory and directory + "/"))
        found = (each for page in pages for each in page.get("Contents", ()))
        return {each["Key"][start:]: each["Size"] for each in found if each["Key"][-1] != "/"}

    def entries(self, path: str) -> Iterator[Entry]:
        """What lies in a directory, by name."""
        prefix = self._key(path) + "/" if path else self._options.key_prefix
        for page in self._pages(Prefix=prefix, Delimiter="/"):
            for each in page.get("CommonPrefixes", ()):
                yield Entry(each["Prefix"][len(prefix) :].rstrip("/"), is_directory=True)
            for each in page.get("Contents", ()):
                if name := each["Key"][len(prefix) :]:
                    mtime_ns = int(each["LastModified"].timestamp() * 1e9)
                    yield Entry(name, size=each["Size"], mtime_ns=mtime_ns)

    def _pages(self, **arguments: str) -> Iterator[Mapping[str, Any]]:
        token: dict[str, str] = {}
        while True:
            page = self._call("list_objects_v2", **arguments, **token)
            self.listed += len(page.get("Contents", ()))
            yield page
            if not page.get("IsTruncated"):
                return
            token = {"ContinuationToken": page["NextContinuationToken"]}

    def read(self, path: str, offset: int, length: int) -> bytes:
        """Some bytes of a file; there must be at least one at ``offset``."""
        return b"".join(self.pieces(path, offset, length, lambda _: None))

    def signed_address(self, path: str, life_s: int) -> str:
        """Return an address at which anybody can read this one file for so long."""
        named = {"Bucket": self._options.bucket, "Key": self._key(path), **self._extra}
        is_aws = (urlsplit(self._client.meta.endpoint_url).hostname or "").endswith(_AWS_DOMAINS)
        # Other services are not asked. One that checks regions has named its own in a refusal.
        signer = self._signer if is_aws or self._named_region else self._client
        sign = signer.generate_presigned_url
        return str(self._guarded(sign, "get_object", Params=named, ExpiresIn=life_s))

    @cached_property
    def _signer(self) -> Any:
        """A client for the bucket's own region and its endpoint there.

        boto3 follows AWS to the right region with its own requests, but not when it signs an
        address. It also names the global endpoint then, which redirects for a new bucket.
        """
        return _client(self._options, signs_for=self._named_region or self._guarded(self._region))

    def _note_region(self, response_dict: Mapping[str, Any] | None, **_: object) -> None:
        """boto3 calls this with each answer, or with None if a request has got none."""
        if response_dict is not None and response_dict["status_code"] in _WRONG_REGION:
            self._named_region = response_dict["headers"].get(_REGION_HEADER, self._named_region)

    def _region(self) -> str:
        try:
            answer = self._client.head_bucket(Bucket=self._options.bucket)
        except ClientError as error:  # AWS names the region also to those who may not list.
            answer = error.response
            if _REGION_HEADER not in answer["ResponseMetadata"]["HTTPHeaders"]:
                raise
        headers = answer["ResponseMetadata"]["HTTPHeaders"]
        return str(headers.get(_REGION_HEADER, self._client.meta.region_name))

    def pieces(
        self, path: str, offset: int, length: int | None, on_size: Callable[[int], None]
    ) -> Generator[bytes]:
        """Yield a range of a file (``BlobPlace``), and resume an answer that breaks off."""
        if length == 0:
            return
        last = "" if length is None else offset + length - 1
        version: dict[str, str] = {}
        failures = 0
        while True:
            span = {"Range": f"bytes={offset}-{last}"} if offset or length else {}
            answer = self._call("get_object", Key=self._key(path), **span, **version)
            with closing(answer["Body"]) as body:
                if length is None and not failures:
                    on_size(answer["ContentLength"])
                try:
                    while piece := body.read(PIECE_BYTES):
                        offset += len(piece)
                        yield piece
                except (BotoCoreError, HTTPError, OSError) as error:
                    # boto3 repeats a request only until the headers of its answer have come.
                    failures += 1
                    if failures == TRIES:
                        raise BucketError(errno.EIO, str(error)) from error
                else:
                    return
            if "ETag" in answer:  # The rest must be of the same object.
                version = {"IfMatch": answer["ETag"]}

    def store(self, path: str, file: BinaryIO, progress: Progress) -> None:
        """Store a file of any size (``BlobPlace``)."""
        if os.fstat(file.fileno()).st_size <= SINGLE_BYTES_MAX:
            self.write(path, file.read())
        else:
            self.upload(path, file, progress)

    def move(self, source: str, target: str, progress: Progress, *, may_keep: bool) -> None:
        """Copy a file inside the service, and then delete the original (``BlobPlace``)."""
        self.copy(source, target, progress)
        if not may_keep:
            progress()
            self.remove(source)

    def download(self, path: str, file: BinaryIO) -> None:
        """Write a whole file into an open one."""
        extra = self._extra or None
        self._guarded(
            self._client.download_fileobj, self._options.bucket, self._key(path), file, extra
        )

    def upload(self, path: str, file: BinaryIO, progress: Progress = lambda: None) -> None:
        """Make or replace a file; large ones in parts, several at a time."""
        extra = self._extra or None
        # The transfer closes what it reads; the file stays its caller's.
        with os.fdopen(os.dup(file.fileno()), "rb") as copy:
            copy.seek(0)
            key = self._key(path)
            self._guarded(
                self._client.upload_fileobj,
                copy,
                self._options.bucket,
                key,
                extra,
                lambda _: progress(),
            )

    def upload_stream(self, path: str, pieces: Iterator[bytes], size: int) -> None:
        """Make or replace a file of this size, with only a few of its parts in memory."""
        config = TransferConfig(multipart_chunksize=max(PART_BYTES_MIN, -(-size // PARTS_MAX)))
        config.max_in_memory_upload_chunks = 2
        arguments = _Pieces(pieces), self._options.bucket, self._key(path), self._extra or None
        self._guarded(self._client.upload_fileobj, *arguments, Config=config)

    def write(self, path: str, data: bytes) -> None:
        """Make or replace a small file."""
        self._call("put_object", Key=self._key(path), Body=data)

    def make_directory(self, path: str) -> None:
        """Mark a directory that has nothing in it."""
        self._call("put_object", Key=self._key(path) + "/", Body=b"")

    def remove(self, path: str, *, is_directory: bool = False) -> None:
        """Remove a file, or the mark of a directory."""
        self._call("delete_object", Key=self._key(path) + ("/" if is_directory else ""))

    def copy(self, source: str, target: str, progress: Progress = lambda: None) -> None:
        """Copy a file inside the bucket."""
        origin = {"Bucket": self._options.bucket, "Key": self._key(source)}
        key = self._key(target)
        self._guarded(
            self._client.copy,
            origin,
            self._options.bucket,
            key,
            self._extra or None,
            lambda _: progress(),
        )

    def abort_uploads(self, before_ns: int, progress: Progress) -> int:
        """Abort the multipart uploads of blobs that have got no part since then (``BlobPlace``)."""
        count = 0
        markers: dict[str, str] = {}
        prefix = self._options.key_prefix
        while True:
            page = self._call("list_multipart_uploads", Prefix=prefix, **markers)
            for upload in page.get("Uploads", ()):
                progress()
                if name_at(upload["Key"].removeprefix(prefix)) is not None:
                    count += self._abort_if_idle(upload, before_ns)
            following = {key: page.get(f"Next{key}", "") for key in ("KeyMarker", "UploadIdMarker")}
            if not page.get("IsTruncated") or following == markers:
                return count
            markers = following

    def _abort_if_idle(self, upload: Mapping[str, Any], before_ns: int) -> bool:
        named = {"Key": upload["Key"], "UploadId": upload["UploadId"]}
        times = [upload["Initiated"]] if "Initiated" in upload else []
        try:
            marker = 0
            while True:
                page = self._call("list_parts", PartNumberMarker=marker, **named)
                times += [each["LastModified"] for each in page.get("Parts", ())]
                if not page.get("IsTruncated") or page.get("NextPartNumberMarker", 0) <= marker:
                    break
                marker = page["NextPartNumberMarker"]
            if not times or max(times).timestamp() * 1e9 >= before_ns:
                return False
            self._call("abort_multipart_upload", **named)
        except BucketError as error:
            if error.errno != errno.ENOENT:
                raise
            return False  # It has been completed meanwhile.
        return True

    def _key(self, path: str) -> str:
        return self._options.key_prefix + path

    def _call(self, operation: str, **arguments: Any) -> Mapping[str, Any]:
        call = getattr(self._client, operation)
        answer: Mapping[str, Any] = self._guarded(
            call, Bucket=self._options.bucket, **arguments, **self._extra
        )
        return answer

    def _guarded(self, call: Any, *arguments: Any, **options: Any) -> Any:
        try:
            return call(*arguments, **options)
        except ClientError as error:
            code = str(error.response.get("Error", {}).get("Code"))
            raise BucketError(_ERRNO.get(code, errno.EIO), str(error)) from error
        except BotoCoreError as error:
            raise BucketError(errno.EIO, str(error)) from error


def _client(options: BucketOptions, *, signs_for: str = "") -> Any:
    """Return a client. One that signs addresses for a region names that region's endpoint."""
    env = options.env
    key = env.get("AWS_ACCESS_KEY_ID") or env.get("GOOGLE_ACCESS_KEY_ID")
    secret = env.get("AWS_SECRET_ACCESS_KEY") or env.get("GOOGLE_ACCESS_KEY_SECRET")
    has_keys = bool(key and secret) and not options.role_arn
    region = env.get("AWS_REGION") or env.get("AWS_DEFAULT_REGION") or DEFAULT_REGION
    style = "virtual" if signs_for and not options.endpoint_url else "auto"
    config = Config(
        signature_version="s3v4" if has_keys or options.role_arn else UNSIGNED,
        max_pool_connections=CONNECTIONS,
        connect_timeout=TIMEOUT_S,
        read_timeout=TIMEOUT_S,
        retries={"max_attempts": TRIES, "mode": "standard"},
        s3={"addressing_style": "path" if options.force_path_style else style},
        # Other services than AWS refuse the checksums that boto3 adds by itself (GCS does).
        request_checksum_calculation="when_required" if options.endpoint_url else None,
        response_checksum_validation="when_required" if options.endpoint_url else None,
    )
    session = botocore.session.Session()
    verify = trusted_bundle(options.endpoint_url, session.get_config_variable("ca_bundle"))
    if verify is not None:  # The client for STS gets it too.
        session.set_config_variable("ca_bundle", verify)
    if options.role_arn:
        _assume_role(session, options, region, config)
    client = boto3.session.Session(botocore_session=session).client(
        "s3",
        endpoint_url=options.endpoint_url or None,
        region_name=signs_for or region,
        aws_access_key_id=key if has_keys else None,
        aws_secret_access_key=secret if has_keys else None,
        aws_session_token=env.get("AWS_SESSION_TOKEN") if has_keys else None,
        config=config,
    )
    if options.endpoint_url:
        for operation in ("PutObject", "UploadPart"):
            client.meta.events.register(f"before-parameter-build.s3.{operation}", _add_content_md5)
    return client


def _add_content_md5(params: dict[str, Any], **_: object) -> None:
    """Add the one checksum that every S3 service accepts. Buckets with Object Lock require one."""
    body, digest = params["Body"], hashlib.md5(usedforsecurity=False)
    if isinstance(body, bytes | bytearray):
        digest.update(body)
    else:
        start = body.tell()
        while piece := body.read(HASH_BYTES):
            digest.update(piece)
        body.seek(start)
    params["ContentMD5"] = base64.b64encode(digest.digest()).decode()


def _assume_role(session: Any, options: BucketOptions, region: str, limits: Config) -> None:
    """Let a session's only credentials come from STS, anew before they expire.

    Services other than AWS (MinIO, Ceph) answer for STS at the address of their buckets.
    """
    url = options.endpoint_url or ""
    endpoint = url if url and ".amazonaws.com" not in url else None
    role = {"role_arn": options.role_arn, "web_identity_token_file": options.token_file}
    provider = AssumeRoleWithWebIdentityProvider(
        load_config=lambda: {"profiles": {"hostd": {**role, "role_session_name": "hostd"}}},
        client_creator=lambda service, config: session.create_client(
            service, region, endpoint_url=endpoint, config=limits.merge(config)
        ),
        profile_name="hostd",
        disable_env_vars=True,
    )
    session.register_component("credential_provider", CredentialResolver([provider]))
