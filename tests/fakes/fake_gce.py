"""Compute Engine, as far as hostd asks it: tokens, rights, and operations that fail late.

If ``discovery`` is set to Google's ``compute.v1.json``, every request and answer is also checked
against that document.
"""

import functools
import json
import re
import uuid
from datetime import UTC, datetime
from urllib.parse import parse_qsl, urlsplit

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from hostd.model.cloud import MachineType
from hostd.model.cloud_setup import ServiceAccount
from tests.fakes.clouds import FakeCloud, Lost, Machine

PROJECT, REGION = "lab-tests", "us-central1"
ZONES = [f"{REGION}-{letter}" for letter in "abc"]
LINK = "https://compute.invalid/compute/v1/"
HOME = f"projects/{PROJECT}"
TYPES = {
    "n2-standard-4": {"guestCpus": 4, "memoryMb": 16_384},
    "n2-standard-8": {"guestCpus": 8, "memoryMb": 32_768},
    "n1-standard-8": {"guestCpus": 8, "memoryMb": 30_720},
    "t2a-standard-2": {"guestCpus": 2, "memoryMb": 8_192, "architecture": "ARM64"},
    "g2-standard-4": {"guestCpus": 4, "memoryMb": 16_384, "accelerators": [{"guestAcceleratorType": "nvidia-l4", "guestAcceleratorCount": 1}]},
    "c3-standard-8-lssd": {"guestCpus": 8, "memoryMb": 32_768, "bundledLocalSsds": {"defaultInterface": "NVME", "partitionCount": 2}},
}  # fmt: skip
PRICES = {"n2-standard-4": 0.194, "n2-standard-8": 0.388, "g2-standard-4": 0.707}
FAMILIES = {
    "ubuntu-os-cloud": ("ubuntu-2404-lts-amd64", "ubuntu-2404-lts-arm64"),
    "ubuntu-os-accelerator-images": ("ubuntu-accelerator-2404-amd64-with-nvidia-580",),
}
LATE = {"no_capacity": "ZONE_RESOURCE_POOL_EXHAUSTED", "quota": "QUOTA_EXCEEDED"}
LATE_STATUS = {
    "QUOTA_EXCEEDED": 403,
    "RESOURCE_OPERATION_RATE_EXCEEDED": 403,
    "UNSUPPORTED_OPERATION": 400,
}
AT_ONCE = {
    "throttled": (429, "rateLimitExceeded"),
    "setup": (403, "forbidden"),
    "backendError": (503, "backendError"),
}
NAME = r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?"
ROUTES = [
    ("GET", "", "projects.get"),
    ("GET", "/regions", "regions.list"),
    ("GET", "/regions/*", "regions.get"),
    ("GET", "/regions/*/subnetworks/*", "subnetworks.get"),
    ("GET", "/zones/*/machineTypes", "machineTypes.list"),
    ("GET", "/zones/*/machineTypes/*", "machineTypes.get"),
    ("GET", "/zones/*/acceleratorTypes/*", "acceleratorTypes.get"),
    ("GET", "/aggregated/instances", "instances.list"),
    ("POST", "/zones/*/instances", "instances.create"),
    ("GET", "/zones/*/instances/*", "instances.get"),
    ("DELETE", "/zones/*/instances/*", "instances.delete"),
    ("GET", "/zones/*/instances/*/serialPort", "instances.getSerialPortOutput"),
    ("GET", "/zones/*/operations/*", "zoneOperations.get"),
    ("GET", "/global/operations/*", "globalOperations.get"),
    ("GET", "/global/images", "images.list"),
    ("GET", "/global/images/*", "images.get"),
    ("POST", "/global/images", "images.create"),
    ("DELETE", "/global/images/*", "images.delete"),
    ("GET", "/global/firewalls/*", "firewalls.get"),
    ("POST", "/global/firewalls", "firewalls.create"),
    ("PATCH", "/global/firewalls/*", "firewalls.update"),
]


class Refused(Exception):
    pass


def missing(what):
    return Refused(404, "notFound", f"The resource '{what}' was not found")


def require(condition, words):
    if not condition:
        raise Refused(400, "invalid", f"Invalid value for field {words}")


@functools.cache
def private_key(_which=0):
    key = rsa.generate_private_key(65_537, 2_048)
    pem = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return pem.decode(), key.public_key()


def _walk(document, value, schema, where):
    schema = document["schemas"][schema["$ref"]] if "$ref" in schema else schema
    kinds = {
        "object": dict,
        "array": list,
        "string": str,
        "boolean": bool,
        "integer": int,
        "number": (int, float),
    }
    assert isinstance(value, kinds[schema["type"]]), f"{where} is no {schema['type']}"
    assert value in schema.get("enum", [value]), f"{where} cannot be {value}"
    if isinstance(value, list):
        for each in value:
            _walk(document, each, schema["items"], where)
    elif isinstance(value, dict):
        for key, each in value.items():
            inner = schema.get("properties", {}).get(key, schema.get("additionalProperties"))
            assert inner, f"{where} has no field {key}"
            _walk(document, each, inner, f"{where}.{key}")


def hold_to_discovery(document, verb, path, query, body, answer):
    methods = (
        each for resource in document["resources"].values() for each in resource["methods"].values()
    )
    method = next(
        each
        for each in methods
        if each["httpMethod"] == verb
        and re.fullmatch(re.sub(r"{[^}]+}", "[^/]+", each["path"]), path)
    )
    assert query.keys() <= method["parameters"].keys(), f"{method['id']} takes no {query}"
    if body is not None:
        _walk(document, body, method["request"], method["id"])
    _walk(document, answer, method["response"], f"the answer of {method['id']}")


class FakeGCE(FakeCloud):
    provider = "gcp"
    region = REGION
    type, other_type, gpu_type = "n2-standard-4", "n2-standard-8", "g2-standard-4"

    def __init__(self, **options):
        super().__init__(**options)
        self.pool_fields = {"provider": "gcp", "region": REGION, "project": PROJECT}
        self.pool_fields["types"] = (MachineType(name=self.type, price=PRICES[self.type]),)
        self.operations, self.request_ids, self.firewalls, self.images = {}, {}, {}, {}
        self.tokens, self.created = set(), {}
        self.unreachable = []
        """Zones that listings lack."""
        self.zone_warning = ""
        """If set, such a zone has this code in its own part of a listing instead."""
        self.makes_despite_error = False
        self.looks = 1
        """An operation is done when it is looked at so often."""
        self.deletion_fails = False
        self.discovery = None

    @property
    def credentials(self):
        return ServiceAccount(
            email=f"hostd@{PROJECT}.iam.invalid",
            private_key=private_key()[0],
            token_uri=f"{self.url}/token",
        )

    def add_arguments(self, directory):
        """The words after ``hostctl cloud add NAME`` but for budget and maximum, and the variables."""
        account, path = self.credentials, directory / "service-account.json"
        document = {"type": "service_account", "project_id": PROJECT, "client_email": account.email}
        path.write_text(
            json.dumps(
                {**document, "private_key": account.private_key, "token_uri": account.token_uri}
            )
        )
        words = [
            "--provider",
            "gcp",
            "--region",
            REGION,
            "--type",
            f"{self.type}={PRICES[self.type]}",
        ]
        return [*words, "--endpoint-url", self.url], {"GOOGLE_APPLICATION_CREDENTIALS": str(path)}

    def allow_only(self, policy):
        self.rights = set(policy["includedPermissions"])

    def open_ports(self):
        """What the project's firewalls let in from outside: (port, network)."""
        rules = self.firewalls.values()
        return {
            (int(port), source)
            for rule in rules
            for source in rule.get("sourceRanges", ())
            for port in rule["allowed"][0]["ports"]
        }

    def power_off(self, launch_id):
        self.end(self.machine(launch_id), "stopped")

    def preempt(self, launch_id):
        machine = self.machine(launch_id)
        deletes = machine.request["scheduling"].get("instanceTerminationAction") == "DELETE"
        self.end(machine, "gone" if deletes else "stopped")

    # --- the wire -------------------------------------------------------------------------------

    def answer(self, method, target, headers, content):
        url = urlsplit(target)
        if url.path == "/token":
            return self._token(dict(parse_qsl(content.decode())))
        path, query = url.path.removeprefix("/compute/v1/"), dict(parse_qsl(url.query))
        body = json.loads(content) if content else None
        try:
            if headers.get("Authorization", "").removeprefix("Bearer ") not in self.tokens:
                raise Refused(401, "authError", "Request had invalid authentication credentials.")
            found = self._route(method, path, query, body)
        except Refused as refusal:
            status, reason, words = refusal.args
            error = {
                "code": status,
                "message": words,
                "errors": [{"reason": reason, "message": words}],
            }
            return status, json.dumps({"error": error}).encode()
        if self.discovery and path.startswith("projects/"):
            hold_to_discovery(self.discovery, method, path, query, body, found)
        return 200, json.dumps(found).encode()

    def _token(self, form):
        assert form["grant_type"] == "urn:ietf:params:oauth:grant-type:jwt-bearer"
        account = self.credentials
        try:
            claims = jwt.decode(
                form["assertion"],
                jwt.Key.load(private_key()[1], "RS256"),
                ["RS256"],
                audience=account.token_uri,
                issuer=account.email,
                leeway=300,
            )
        except jwt.PyJWTError:
            return 400, b'{"error": "invalid_grant", "error_description": "Invalid JWT Signature."}'
        assert claims["exp"] - claims["iat"] <= 3_600
        assert claims["scope"].endswith("/auth/cloud-platform")
        self.tokens.add(token := uuid.uuid4().hex)
        return 200, json.dumps({"access_token": token, "expires_in": 3_599}).encode()

    def _need(self, *rights):
        for right in rights:
            if not self.may(f"compute.{right}"):
                raise Refused(
                    403, "forbidden", f"Required 'compute.{right}' permission for '{HOME}'"
                )

    def _route(self, method, path, query, body):
        if path == f"/v1/{HOME}:testIamPermissions":
            granted = [
                each for each in body["permissions"] if self.rights is None or each in self.rights
            ]
            return {"permissions": granted} if granted else {}
        if found := re.fullmatch(r"projects/([^/]+)/global/images/family/([^/]+)", path):
            if found[2] not in FAMILIES.get(found[1], ()):
                raise missing(path)
            return self._image(f"{found[2]}-v20260101", "10", found[1])
        for verb, pattern, right in ROUTES:
            if verb == method and (
                found := re.fullmatch(HOME + pattern.replace("*", "([^/]+)"), path)
            ):
                self._need(right)
                if pattern.startswith("/zones/"):
                    require(found[1] in ZONES, "'zone': Unknown zone.")
                handle = getattr(self, right.replace(".", "_"))
                if right == "instances.delete":
                    return handle(*found.groups())
                with self.lock:
                    return handle(*found.groups(), query=query, body=body)
        raise missing(path)

    def _operation(self, zone="", code="", words=""):
        name = f"operation-{uuid.uuid4().hex}"
        done = {
            "name": name,
            "status": "DONE",
            **({"zone": f"{LINK}{HOME}/zones/{zone}"} if zone else {}),
        }
        running = {**done, "status": "RUNNING"}
        if code:
            done |= {
                "error": {"errors": [{"code": code, "message": words}]},
                "httpErrorStatusCode": LATE_STATUS.get(code, 503),
            }
        self.operations[name] = [0, running, done]
        return running

    def _operation_now(self, name):
        looked, running, done = self.operations[name]
        return done if looked >= self.looks else running

    def globalOperations_get(self, name, **_):
        self.operations[name][0] += 1
        return self._operation_now(name)

    def zoneOperations_get(self, _zone, name, **_):
        return self.globalOperations_get(name)

    def projects_get(self, **_):
        return {"name": PROJECT, "quotas": [{"metric": "GPUS_ALL_REGIONS", "limit": self.quota}]}

    def regions_list(self, **_):
        return {"kind": "compute#regionList", "items": [{"name": REGION}, {"name": "europe-west4"}]}

    def regions_get(self, name, **_):
        require(name == REGION, f"'region': '{name}'. Unknown region.")
        limits = {
            "CPUS": 1_000,
            "N2_CPUS": 1_000,
            "PREEMPTIBLE_CPUS": 0,
            "NVIDIA_L4_GPUS": 8,
            "NVIDIA_T4_GPUS": 8,
        }
        quotas = [{"metric": metric, "limit": limit} for metric, limit in limits.items()]
        return {
            "name": name,
            "zones": [f"{LINK}{HOME}/zones/{zone}" for zone in ZONES],
            "quotas": quotas,
        }

    def subnetworks_get(self, region, name, **_):
        if name != "default":
            raise missing(name)
        return {
            "selfLink": f"{LINK}{HOME}/regions/{region}/subnetworks/default",
            "network": f"{LINK}{HOME}/global/networks/default",
        }

    def machineTypes_list(self, _zone, **_):
        return {"kind": "compute#machineTypeList", "items": [{"name": name} for name in TYPES]}

    def machineTypes_get(self, zone, name, **_):
        if name not in TYPES or (name == self.gpu_type and zone == ZONES[-1]):
            raise missing(name)
        return {"name": name, **TYPES[name]}

    def acceleratorTypes_get(self, zone, name, **_):
        if (zone, name) != (ZONES[0], "nvidia-tesla-t4"):
            raise missing(name)
        return {"name": name, "maximumCardsPerInstance": 4}

    # --- instances ------------------------------------------------------------------------------

    def _find(self, zone, name):
        return next(
            (
                each
                for each in self.machines
                if (each.zone, each.id) == (zone, name) and each.state != "gone"
            ),
            None,
        )

    def _gpus(self, request):
        own = TYPES[request["machineType"].rpartition("/")[2]].get("accelerators", ())
        return len(own) + sum(
            each["acceleratorCount"] for each in request.get("guestAccelerators", ())
        )

    def _described(self, machine):
        public, private = machine.addresses
        runs = machine.state == "running"
        return {
            **{key: machine.request[key] for key in ("name", "labels", "metadata")},
            "zone": f"{LINK}{HOME}/zones/{machine.zone}",
            "status": "RUNNING" if runs else "TERMINATED",
            "creationTimestamp": self.created[machine.id],
            "networkInterfaces": [
                {"networkIP": private, "accessConfigs": [{"natIP": public} if runs else {}]}
            ],
        }

    def instances_create(self, zone, *, query, body):
        self._need(
            "disks.create", "disks.setLabels", "subnetworks.use", "subnetworks.useExternalIp"
        )
        self._need("instances.setLabels", "instances.setMetadata", "instances.setTags")
        request_id = uuid.UUID(query["requestId"])
        if request_id in self.request_ids:
            return self._operation_now(self.request_ids[request_id])
        kind, scheduling = body["machineType"].rpartition("/")[2], body["scheduling"]
        items = {each["key"]: each["value"] for each in body["metadata"]["items"]}
        require(re.fullmatch(NAME, body["name"]), "'resource.name'")
        require(all(re.fullmatch(NAME, tag) for tag in body["tags"]["items"]), "'resource.tags'")
        require(
            all(
                re.fullmatch(r"[-_a-z0-9]{0,63}", each)
                for pair in body["labels"].items()
                for each in pair
            ),
            "'resource.labels'",
        )
        require(
            all(len(each.encode()) <= 262_144 for each in items.values()),
            "'resource.metadata': too large",
        )
        require(
            kind in TYPES and body["machineType"].startswith(f"zones/{zone}/"),
            "'resource.machineType'",
        )
        require(body["disks"][0]["boot"], "'resource.disks'")
        image = body["disks"][0]["initializeParams"]["sourceImage"]
        if image.startswith(HOME):
            self._need("images.useReadOnly")
        require(
            image.endswith("-v20260101") or image.rpartition("/")[2] in self.images, "'sourceImage'"
        )
        is_spot = scheduling["provisioningModel"] == "SPOT"
        require(
            not (self._gpus(body) or is_spot) or scheduling.get("onHostMaintenance") == "TERMINATE",
            "'onHostMaintenance'",
        )
        require(not (is_spot and scheduling.get("automaticRestart", True)), "'automaticRestart'")
        require(
            30 <= int(scheduling["maxRunDuration"]["seconds"]) <= 120 * 86_400, "'maxRunDuration'"
        )
        if self._find(zone, body["name"]):
            raise Refused(409, "alreadyExists", f"The resource '{body['name']}' already exists")
        fault, words = self.next_fault(zone), f"The stand-in refuses {kind} in {zone}."
        if fault in AT_ONCE:
            raise Refused(*AT_ONCE[fault], words)
        taken = sum(self._gpus(each.request) for each in self.machines if each.state == "running")
        if self._gpus(body) and taken + self._gpus(body) > self.quota:
            fault, words = (
                "quota",
                f"Quota 'GPUS_ALL_REGIONS' exceeded.  Limit: {self.quota:.1f} globally.",
            )
        if fault in (None, "unknown") or self.makes_despite_error:
            self.created[body["name"]] = datetime.now(UTC).isoformat(timespec="milliseconds")
            self.start(
                Machine(
                    items["hostd-launch"],
                    body["name"],
                    kind,
                    zone,
                    image,
                    items["startup-script"],
                    is_spot,
                    body,
                )
            )
        if fault in (None, "unknown"):
            operation = self._operation(zone)
        else:
            operation = self._operation(zone, LATE.get(fault, fault), words)
        self.request_ids[request_id] = operation["name"]
        if fault == "unknown":
            raise Lost
        return operation

    def instances_get(self, zone, name, **_):
        if (machine := self._find(zone, name)) is None:
            raise missing(name)
        return self._described(machine)

    def instances_list(self, *, query, body):
        if self.unreachable and query.get("returnPartialSuccess") != "true":
            raise Refused(503, "backendError", "A zone cannot be reached.")
        key, value = re.fullmatch(r"labels\.([-\w]+)=([-\w]+)", query["filter"]).groups()
        own = [
            each
            for each in self.machines
            if each.state != "gone" and each.request["labels"].get(key) == value
        ]
        shown = [each for each in own if not each.unlisted and each.zone not in self.unreachable]
        first = int(query.get("pageToken", 0))
        for machine in own if first == 0 else ():
            machine.unlisted = max(0, machine.unlisted - 1)
        page = {"kind": "compute#instanceAggregatedList", "items": {}}
        for zone in ZONES:
            here = [
                self._described(each)
                for each in shown[first : first + self.page_size]
                if each.zone == zone
            ]
            page["items"][f"zones/{zone}"] = (
                {"instances": here} if here else {"warning": {"code": "NO_RESULTS_ON_PAGE"}}
            )
        if self.zone_warning:
            for zone in self.unreachable:
                page["items"][f"zones/{zone}"] = {"warning": {"code": self.zone_warning}}
        elif self.unreachable:
            page["unreachables"] = [f"zones/{zone}" for zone in self.unreachable]
        if first + self.page_size < len(shown):
            page["nextPageToken"] = str(first + self.page_size)
        return page

    def instances_delete(self, zone, name):
        if (machine := self._find(zone, name)) is None:
            raise missing(name)
        if self.deletion_fails:
            return self._operation(zone, "INTERNAL_ERROR", "The stand-in could not delete it.")
        self.end(machine, "gone")
        return self._operation(zone)

    def instances_getSerialPortOutput(self, zone, name, *, query, body):
        if (machine := self._find(zone, name)) is None:
            raise missing(name)
        return {"contents": self.console.get(machine.launch_id, "")[int(query["start"]) :]}

    # --- images and firewalls -------------------------------------------------------------------

    def _image(self, name, size, project=PROJECT):
        return {
            "name": name,
            "status": "READY",
            "diskSizeGb": size,
            "selfLink": f"{LINK}projects/{project}/global/images/{name}",
        }

    def images_list(self, **_):
        return {
            "kind": "compute#imageList",
            **({"items": list(self.images.values())} if self.images else {}),
        }

    def images_get(self, name, **_):
        if name not in self.images:
            raise missing(name)
        return self.images[name]

    def images_create(self, *, query, body):
        self._need("disks.useReadOnly", "images.setLabels")
        _, zone, _, disk = body["sourceDisk"].split("/")
        if (machine := self._find(zone, disk)) is None:
            raise missing(disk)
        require(
            re.fullmatch(NAME, body["name"]) and body["name"] not in self.images, "'resource.name'"
        )
        require(
            machine.state != "running" or query.get("forceCreate") == "true", "'sourceDisk': in use"
        )
        self.images[body["name"]] = self._image(
            body["name"], machine.request["disks"][0]["initializeParams"]["diskSizeGb"]
        )
        if self.on_image:
            self.on_image(machine.launch_id, f"{HOME}/global/images/{body['name']}")
        return self._operation()

    def images_delete(self, name, **_):
        del self.images[name]
        return self._operation()

    def firewalls_get(self, name, **_):
        if name not in self.firewalls:
            raise missing(name)
        return self.firewalls[name]

    def firewalls_create(self, *, query, body):
        self._need("networks.updatePolicy")
        require(
            re.fullmatch(NAME, body["name"]) and body["name"] not in self.firewalls,
            "'resource.name'",
        )
        self.firewalls[body["name"]] = body
        return self._operation()

    def firewalls_update(self, name, *, query, body):
        self._need("networks.updatePolicy")
        self.firewalls[name] |= body
        return self._operation()
