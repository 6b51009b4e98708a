"""Signs tokens that Debian's docker-registry accepts, as public registries have a service for it."""

import base64
import datetime
import itertools
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import jwt
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

ISSUER = SERVICE = "lab"
LIFE_S = 5
"""The registry allows a minute more, which is the least that skopeo and buildah assume."""
USER = "Basic " + base64.b64encode(b"lab:secret").decode()


class TokenServer(ThreadingHTTPServer):
    """User lab may do all; anybody may pull what is below ``library``."""

    def __init__(self, folder):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.requests = itertools.count()
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._certificate = _self_signed(self._key)
        bundle = folder / "tokens.crt"
        bundle.write_bytes(self._certificate.public_bytes(serialization.Encoding.PEM))
        realm = f"http://127.0.0.1:{self.server_port}/token"
        settings = {"realm": realm, "service": SERVICE, "issuer": ISSUER}
        self.auth = {"token": {**settings, "rootcertbundle": str(bundle)}}
        """For the registry's configuration."""
        threading.Thread(target=self.serve_forever).start()

    def close(self):
        self.shutdown()
        self.server_close()

    def sign(self, scopes, *, is_user):
        access = []
        for kind, name, actions in (scope.split(":") for scope in scopes):
            allowed = actions.split(",") if is_user else ["pull"] * name.startswith("library/")
            access.append({"type": kind, "name": name, "actions": allowed})
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": SERVICE, "nbf": now, "exp": now + LIFE_S, "access": access}
        chain = [base64.b64encode(self._certificate.public_bytes(serialization.Encoding.DER))]
        key = jwt.Key.load(self._key, "ES256")
        return jwt.encode(claims, key, "ES256", {"x5c": [each.decode() for each in chain]})


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.02)
        # The tools that fill the registry are spared, because they do not ask again.
        if "aiohttp" in self.headers["User-Agent"] and next(self.server.requests) % 4 == 0:
            self.send_error(429)
            return
        scopes = " ".join(parse_qs(urlsplit(self.path).query).get("scope", ())).split()
        token = self.server.sign(scopes, is_user=self.headers.get("Authorization") == USER)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"token": token, "expires_in": LIFE_S}).encode())

    def log_message(self, *_):
        pass


def _self_signed(key):
    name = x509.Name.from_rfc4514_string(f"CN={ISSUER}")
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    authority = x509.BasicConstraints(ca=True, path_length=None)
    return builder.add_extension(authority, critical=True).sign(key, hashes.SHA256())
