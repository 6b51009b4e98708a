"""A client of registries (OCI distribution-spec 1.1, Docker's registry API v2).

Tokens and passwords go to the registry that asked for them and nowhere else: a redirect to a store
of blobs gets none. What arrives is counted and hashed; whoever reads to the end knows that it is
what its digest says.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Any
from urllib.parse import urljoin, urlsplit

import aiohttp

from hostd.build import oci
from hostd.build.content_coding import decoded
from hostd.build.http import HTTPClient, repeated, small_body
from hostd.build.oci import Descriptor, Manifest
from hostd.build.packing import Sum
from hostd.build.reference import Reference
from hostd.build.registry_auth import Credentials, RegistryAuth, access_denied
from hostd.dockerconfig import HUB_API
from hostd.errors import InvalidError, NotFoundError, RegistryError

SIGN_INS_MAX = 3
"""For one request. A token can expire while the request waits out a rate limit."""


class Registry:
    """One repository of a registry; lives as long as its client."""

    def __init__(
        self, client: HTTPClient, reference: Reference, credentials: Credentials | None
    ) -> None:
        self._client = client
        self.reference = reference
        self._credentials = credentials
        self._auth = RegistryAuth(client, reference, credentials)

    # --- reading ----------------------------------------------------------------------------------

    async def manifest(self, version: str) -> tuple[Manifest, str]:
        """The manifest or index under a tag or digest, and its digest.

        Raises:
            NotFoundError, AuthError, RegistryError, InvalidError: with the reference.
        """
        answer, data = await self._ask(
            "GET", f"/manifests/{version}", headers={"Accept": oci.ACCEPTED}
        )
        if answer.status != 200:
            raise self._refused(answer, data)
        digest = _sha256(data)
        if version.startswith("sha256:") and version != digest:
            raise RegistryError(f"{self.reference} sent a manifest that hashes to {digest}")
        return oci.decode_manifest(data), digest

    async def image(self, architecture: str) -> tuple[Manifest, str]:
        """The manifest of the image that runs on such machines, and its digest."""
        found, digest = await self.manifest(self.reference.version)
        if found.manifests:
            chosen = oci.choose(found.manifests, architecture)
            found, digest = await self.manifest(chosen.digest)
        if found.config is None:
            raise InvalidError(f"{self.reference} is an index of indexes")
        return found, digest

    async def small_blob(self, wanted: Descriptor) -> bytes:
        """A blob that fits into memory."""
        if wanted.size > oci.MANIFEST_BYTES_MAX:
            raise InvalidError(f"{self.reference} has a configuration of {wanted.size} bytes")
        return b"".join([piece async for piece in self.blob(wanted)])

    async def blob(
        self, wanted: Descriptor, on_outage: Callable[[str], None] | None = None
    ) -> AsyncGenerator[bytes]:
        """A blob in pieces. Only after the last one it is known to be what its digest says.

        Raises:
            RegistryError: it cannot be had, or it is something else.
        """
        algorithm, _, _ = wanted.digest.partition(":")
        if algorithm != "sha256":
            raise InvalidError(f"{self.reference} names a blob {wanted.digest[:80]!r}")
        sha256 = hashlib.sha256()
        size = 0
        url = f"{self.reference.base_url}/blobs/{wanted.digest}"
        answers: list[aiohttp.ClientResponse] = []
        stream = self._client.stream(
            url,
            self._auth.headers,
            opened=answers.append,
            authorize=self._auth.answer_challenge,
            on_outage=on_outage,
            is_hashed=True,
        )
        # Some stores call a layer's own gzip an encoding: then it has the size that is wanted.
        with self._explaining_rate_limit():
            async with aclosing(stream):
                async for piece in decoded(stream, lambda: answers[-1], plain_size=wanted.size):
                    size += len(piece)
                    if size > wanted.size:
                        break
                    sha256.update(piece)
                    yield piece
        if size != wanted.size or f"sha256:{sha256.hexdigest()}" != wanted.digest:
            raise RegistryError(
                f"{self.reference} sent something else than {wanted.digest}"
                f" ({size} bytes of {wanted.size})"
            )

    # --- writing ----------------------------------------------------------------------------------

    async def has_blob(self, digest: str) -> bool:
        """Whether the repository has a blob already."""
        answer, _ = await self._ask("HEAD", f"/blobs/{digest}")
        return answer.status == 200

    async def put_blob(self, data: bytes) -> Descriptor:
        """Store a small blob."""
        digest = _sha256(data)
        if not await self.has_blob(digest):
            place = await self._begin()
            await self._end(place, digest, data)
        return Descriptor(digest=digest, size=len(data))

    async def put_stream(self, make: Callable[[], AsyncGenerator[bytes]]) -> Descriptor:
        """Store a blob whose digest is known only at its end; it is made anew for each attempt."""
        total, place = Sum(), ""

        async def counted(pieces: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            async for piece in pieces:
                total.add(piece)
                yield piece

        async def attempt() -> tuple[aiohttp.ClientResponse, bytes]:
            nonlocal total, place
            total, place = Sum(), await self._begin()
            headers = {**await self._auth.headers(), "Content-Type": "application/octet-stream"}
            async with (
                aclosing(make()) as pieces,
                self._client.once("PATCH", place, data=counted(pieces), headers=headers) as answer,
            ):
                if answer.status == 401 and await self._auth.answer_challenge(answer):
                    raise aiohttp.ClientError("it refuses the token")
                return answer, await small_body(answer)

        answer, text = await repeated(attempt, self.reference.base_url)
        if answer.status not in (200, 202, 204):
            raise self._refused(answer, text)
        await self._end(urljoin(place, answer.headers.get("Location", place)), total.digest, b"")
        return Descriptor(digest=total.digest, size=total.size)

    async def put_manifest(self, data: bytes, media_type: str) -> str:
        """Store a manifest under the reference's tag; its digest."""
        answer, text = await self._ask(
            "PUT",
            f"/manifests/{self.reference.tag}",
            data=data,
            headers={"Content-Type": media_type},
        )
        if answer.status not in (200, 201, 202):
            raise self._refused(answer, text)
        return _sha256(data)

    async def _begin(self) -> str:
        answer, data = await self._ask("POST", "/blobs/uploads/", data=b"")
        if answer.status != 202:
            raise self._refused(answer, data)
        base = f"{self.reference.base_url}/blobs/uploads/"
        return urljoin(base, answer.headers.get("Location", ""))

    async def _end(self, place: str, digest: str, data: bytes) -> None:
        url = f"{place}{'&' if urlsplit(place).query else '?'}digest={digest}"
        headers = {"Content-Type": "application/octet-stream"}
        answer, text = await self._ask("PUT", url, data=data, headers=headers)
        if answer.status not in (200, 201, 204):
            raise self._refused(answer, text)

    # --- who we are -------------------------------------------------------------------------------

    async def _ask(
        self, method: str, path: str, *, headers: dict[str, str] | None = None, **options: Any
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        url = path if "://" in path else f"{self.reference.base_url}{path}"
        with self._explaining_rate_limit():
            answer, data = await self._ask_once(method, url, headers or {}, options)
            for _ in range(SIGN_INS_MAX):
                if answer.status != 401 or not await self._auth.answer_challenge(answer):
                    break
                answer, data = await self._ask_once(method, url, headers or {}, options)
        return answer, data

    @contextmanager
    def _explaining_rate_limit(self) -> Iterator[None]:
        """Give the error for a lasting 429 a hint that fits the registry and the credentials."""
        try:
            yield
        except RegistryError as error:
            if error.fields.get("is_rate_limit"):
                error.hint = rate_limit_hint(self.reference, self._credentials)
            raise

    async def _ask_once(
        self, method: str, url: str, headers: dict[str, str], options: dict[str, Any]
    ) -> tuple[aiohttp.ClientResponse, bytes]:
        own = {**headers, **await self._auth.headers()}
        return await self._client.request(method, url, headers=own, **options)

    def _refused(self, answer: aiohttp.ClientResponse, data: bytes) -> Exception:
        if answer.status in (401, 403):
            return access_denied(self.reference)
        if answer.status == 404:
            return NotFoundError(f"{self.reference} is not in the registry")
        said = data[:300].decode("utf-8", "replace")
        return RegistryError(f"{self.reference.registry} answers {answer.status}: {said}")


def rate_limit_hint(reference: Reference, credentials: Credentials | None) -> str:
    """Return the advice for a user whom a registry answers with 429."""
    is_hub = reference.registry == HUB_API
    name = "Docker Hub" if is_hub else reference.registry
    mirror = "an administrator can name a mirror in build.registries"
    if credentials is not None:
        return f"{name} limits the requests of your account: try again later; {mirror}"
    login = "docker login" if is_hub else f"docker login {reference.alias or reference.registry}"
    return (
        f"{name} limits anonymous requests by address, which a lab shares: run {login}, or give"
        f" from_registry a secret with REGISTRY_USERNAME and REGISTRY_PASSWORD; {mirror}"
    )


def _sha256(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"
