"""moto's EC2 behind a front that adds what it lacks.

That is: signatures and rights, client tokens per zone, the limit of user data, unknown images and
types, late listings, refusals, quotas, prices, Ubuntu's parameters, and addresses that lead nowhere
(moto invents real ones). The front's own answers are checked against AWS's models in botocore.
"""

import base64
import functools
import itertools
import json
import os
import re
from urllib.parse import parse_qsl, urlencode
from xml.sax.saxutils import escape

import botocore.session
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from hostd.model.cloud import MachineType
from hostd.model.cloud_setup import AccessKey
from tests.fakes.clouds import FakeCloud, Lost, Machine

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
os.environ["MOTO_EC2_LOAD_DEFAULT_AMIS"] = "false"  # They take seconds, for each account.

from moto.ec2.models import ec2_backends
from moto.ec2.models.amis import Ami
from moto.ec2.models.instance_types import INSTANCE_TYPES
from moto.moto_server.werkzeug_app import create_backend_app

PRICES = {"m5.large": 0.096, "m5.xlarge": 0.192, "m5.2xlarge": 0.384, "m7g.large": 0.0816}
PRICES |= {"g6.xlarge": 0.8048, "g5.xlarge": 1.006, "p5.48xlarge": 55.04}
SPOT_SHARE = 0.4
IMAGES = {
    "/aws/service/canonical/ubuntu/server/24.04/stable/current/amd64/hvm/ebs-gp3/ami-id": ("ami-0c0000001", "x86_64"),
    "/aws/service/canonical/ubuntu/server/24.04/stable/current/arm64/hvm/ebs-gp3/ami-id": ("ami-0c0000002", "arm64"),
    "/aws/service/deeplearning/ami/x86_64/base-oss-nvidia-driver-gpu-ubuntu-24.04/latest/ami-id": ("ami-0d0000001", "x86_64"),
}  # fmt: skip
CODES = {"no_capacity": "InsufficientInstanceCapacity", "quota": "VcpuLimitExceeded"}
CODES |= {"throttled": "RequestLimitExceeded", "setup": "UnauthorizedOperation"}
STATUSES = {"RequestLimitExceeded": 503, "UnauthorizedOperation": 403, "AuthFailure": 401}
STATUSES |= {"DryRunOperation": 412, "InternalError": 500, "InsufficientInstanceCapacity": 500}
_accounts = itertools.count(500_000_000_001)
_app = create_backend_app("ec2")


class Refused(Exception):
    pass


def _xml(value):
    if isinstance(value, dict):
        return "".join(f"<{key}>{_xml(each)}</{key}>" for key, each in value.items())
    if isinstance(value, list):
        return "".join(f"<item>{_xml(each)}</item>" for each in value)
    return escape(str(value))


@functools.cache
def _model(service):
    name = "service-quotas" if service == "servicequotas" else service
    return botocore.session.Session().get_service_model(name)


def _check(value, shape, where):
    """Fail on a name or an enumerated value that AWS does not have. boto3 would drop it."""
    if shape.type_name == "structure":
        members = {each.serialization.get("name", key): each for key, each in shape.members.items()}
        for key, each in value.items():
            assert key in members, f"{where} has no field {key}"
            _check(each, members[key], f"{where}.{key}")
    elif shape.type_name == "list":
        for each in value if isinstance(value, list) else [value["member"]]:
            _check(each, shape.member, where)
    elif getattr(shape, "enum", None):
        assert value in shape.enum, f"{where} cannot be {value}"


def _tags(form):
    """Of the first resource, which is the instance."""
    names = (key for key in form if re.fullmatch(r"TagSpecification\.1\.Tag\.\d+\.Key", key))
    return {form[key]: form[key.removesuffix("Key") + "Value"] for key in names}


class FakeEC2(FakeCloud):
    provider = "aws"
    region = "us-east-1"
    type, other_type, gpu_type = "m5.xlarge", "m5.2xlarge", "g6.xlarge"
    credentials = AccessKey(id="AKIAHOSTDTESTS000000", secret="a-secret-of-the-stand-in-for-ec2")

    def __init__(self, **options):
        super().__init__(**options)
        self.account = str(next(_accounts))
        self.tokens = {}
        self.pool_fields = {"provider": "aws", "region": self.region}
        self.pool_fields["types"] = (MachineType(name=self.type),)
        network, gateway = self.backend.get_default_vpc(), self.backend.create_internet_gateway()
        (self.routes,) = self.backend.describe_route_tables(filters={"vpc-id": [network.id]})
        self.backend.create_route(self.routes.id, "0.0.0.0/0", gateway_id=gateway.id)
        for image, architecture in IMAGES.values():
            self.backend.amis[image] = Ami(
                self.backend, image, name=image, owner_id="099720109477", architecture=architecture
            )

    @property
    def backend(self):
        return ec2_backends[self.account][self.region]

    def add_arguments(self, directory):
        """The words after ``hostctl cloud add NAME`` but for budget and maximum, and the variables."""
        words = ["--provider", "aws", "--region", self.region, "--type", self.type]
        variables = {
            "AWS_ACCESS_KEY_ID": self.credentials.id,
            "AWS_SECRET_ACCESS_KEY": self.credentials.secret,
            "AWS_SHARED_CREDENTIALS_FILE": str(directory / "no-credentials"),
            "AWS_CONFIG_FILE": str(directory / "no-config"),
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        return [*words, "--endpoint-url", self.url], variables

    def allow_only(self, policy):
        self.rights = {action for each in policy["Statement"] for action in each["Action"]}

    def open_ports(self):
        """What the account's firewalls let in from outside: (port, network)."""
        groups = self.backend.describe_security_groups()
        rules = (rule for group in groups for rule in group.ingress_rules if rule.ip_range)
        return {(int(rule.from_port), rule.ip_range["CidrIp"]) for rule in rules}

    def power_off(self, launch_id):
        machine = self.machine(launch_id)
        ends = machine.request.get("InstanceInitiatedShutdownBehavior") == "terminate"
        self._stop(machine, ends, "Client.InstanceInitiatedShutdown: Instance initiated shutdown")

    def preempt(self, launch_id):
        reason = "Server.SpotInstanceTermination: Spot instance termination"
        self._stop(self.machine(launch_id), True, reason)

    def _stop(self, machine, ends, reason):
        self.end(machine, "gone" if ends else "stopped")
        with self.lock:
            instance = self.backend.get_instance(machine.id)
            if instance.state != "terminated":
                instance.terminate() if ends else instance.stop()
                instance.state_reason.message = reason

    # --- the wire -------------------------------------------------------------------------------

    def answer(self, method, path, headers, body):
        signed = re.match(
            r"\S+ Credential=(\w+)/\d+/([^/]+)/([^/]+)/\S+ SignedHeaders=(\S+), Signature=(\w+)",
            headers["Authorization"],
        )
        key, region, service, names, signature = signed.groups()
        if is_json := "X-Amz-Target" in headers:
            form, action = json.loads(body), headers["X-Amz-Target"].rpartition(".")[2]
        else:
            form = dict(parse_qsl(body.decode()))
            action = form["Action"]
        try:
            request = AWSRequest(
                method, self.url + path, {n: headers[n] for n in names.split(";")}, body
            )
            request.context["timestamp"] = headers["X-Amz-Date"]
            signer = SigV4Auth(Credentials(key, self.credentials.secret), service, region)
            right = signer.signature(
                signer.string_to_sign(request, signer.canonical_request(request)), request
            )
            if (key, signature, region) != (self.credentials.id, right, self.region):
                raise Refused(
                    "AuthFailure", "AWS was not able to validate the provided access credentials"
                )
            if service != "sts" and not self.may(f"{service}:{action}"):
                code = "UnauthorizedOperation" if service == "ec2" else "AccessDeniedException"
                raise Refused(
                    code,
                    f"You are not authorized to perform: {service}:{action}. Encoded authorization failure message: xyz",
                )
            found = getattr(self, action, self._moto)(form)
        except Refused as refusal:
            code, words = refusal.args
            status, error = STATUSES.get(code, 400), {"Error": {"Code": code, "Message": words}}
            if is_json:
                return status, json.dumps({"__type": code, "message": words}).encode()
            document = (
                {"Response": {"Errors": error}} if service == "ec2" else {"ErrorResponse": error}
            )
            return status, _xml(document).encode()
        if isinstance(found, tuple):
            return found
        _check(found, _model(service).operation_model(action).output_shape, action)
        if is_json:
            return 200, json.dumps(found).encode()
        found = found if service == "ec2" else {f"{action}Result": found}
        return 200, _xml({f"{action}Response": found}).encode()

    def _moto(self, form):
        scope = f"AWS4-HMAC-SHA256 Credential=x/20260101/{self.region}/ec2/aws4_request"
        headers = {"Authorization": scope, "x-moto-account-id": self.account}
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        with self.lock:
            answer = _app.test_client().post("/", data=urlencode(form), headers=headers)
        return answer.status_code, answer.data

    def RunInstances(self, form):
        with self.lock:
            return self._run(form)

    def _run(self, form):
        kind, user_data = form["InstanceType"], base64.b64decode(form.get("UserData", ""))
        subnets = {each.id: each.availability_zone for each in self.backend.describe_subnets()}
        zone = subnets.get(form.get("NetworkInterface.1.SubnetId"))
        if zone is None:
            raise Refused("InvalidSubnetID.NotFound", "The subnet ID does not exist")
        if len(user_data) > 16_384:
            raise Refused("InvalidParameterValue", "User data is limited to 16384 bytes")
        if len(form["ClientToken"]) > 64 or kind not in INSTANCE_TYPES:
            raise Refused("InvalidParameterValue", "Invalid value for ClientToken or InstanceType")
        if form["ImageId"] not in self.backend.amis:
            raise Refused(
                "InvalidAMIID.NotFound", f"The image id '[{form['ImageId']}]' does not exist"
            )
        if not self.may("ec2:CreateTags"):
            raise Refused(
                "UnauthorizedOperation", "You are not authorized to perform: ec2:CreateTags"
            )
        if form.get("DryRun") == "true":
            raise Refused(
                "DryRunOperation", "Request would have succeeded, but DryRun flag is set."
            )
        if earlier := self.tokens.get((zone, form["ClientToken"])):
            if earlier[0] != form:
                raise Refused(
                    "IdempotentParameterMismatch",
                    "Arguments on this idempotent request are inconsistent",
                )
            return earlier[1]
        fault = self.next_fault(zone)
        running = [each.type for each in self.machines if each.state == "running"]
        if (
            sum(INSTANCE_TYPES[each]["VCpuInfo"]["DefaultVCpus"] for each in (*running, kind))
            > self.quota
        ):
            raise Refused(
                "VcpuLimitExceeded",
                f"You have requested more vCPU capacity than your current vCPU limit of {self.quota} allows",
            )
        if fault not in (None, "unknown"):
            raise Refused(CODES.get(fault, fault), f"The stand-in refuses {kind} in {zone}.")
        status, answer = self._moto(form)
        if status != 200:
            return status, answer
        instance = self.backend.get_instance(re.search(rb"<instanceId>([^<]+)", answer)[1].decode())
        machine = Machine(
            _tags(form).get("hostd-launch", ""), instance.id, kind, zone, form["ImageId"], user_data.decode(),
            is_spot="InstanceMarketOptions.MarketType" in form, request=form,
        )  # fmt: skip
        self.start(machine)
        # As from the real one: pending, and without a public address yet.
        described = {"instanceId": instance.id, "instanceState": {"code": 0, "name": "pending"}}
        described |= {
            "placement": {"availabilityZone": zone},
            "privateIpAddress": machine.addresses[1],
        }
        described["launchTime"] = instance.launch_time.isoformat() + "Z"
        self.tokens[zone, form["ClientToken"]] = form, {"instancesSet": [described]}
        if fault:
            raise Lost
        return {"instancesSet": [described]}

    def DescribeInstances(self, form):
        with self.lock:
            hidden = {}
            for machine in self.machines:
                instance = self.backend.get_instance(machine.id)
                for nic in instance.nics.values():
                    nic.public_ip, nic.private_ip_address = machine.addresses
            for name, reservation in list(self.backend.reservations.items()):
                machine = next(
                    each for each in self.machines if each.id == reservation.instances[0].id
                )
                if machine.unlisted:
                    machine.unlisted -= "NextToken" not in form
                    hidden[name] = self.backend.reservations.pop(name)
            try:
                return self._moto({**form, "MaxResults": self.page_size})
            finally:
                self.backend.reservations.update(hidden)

    def TerminateInstances(self, form):
        machine = next((each for each in self.machines if each.id == form["InstanceId.1"]), None)
        if machine is None or machine.unlisted:
            raise Refused("InvalidInstanceID.NotFound", "The instance ID does not exist")
        self._stop(machine, True, "Client.UserInitiatedShutdown: User initiated shutdown")
        return {"instancesSet": [{"instanceId": machine.id}]}

    def GetConsoleOutput(self, form):
        machine = next(each for each in self.machines if each.id == form["InstanceId"])
        return {
            "output": base64.b64encode(self.console.get(machine.launch_id, "").encode()).decode()
        }

    def CreateImage(self, form):
        if any(each.name == form["Name"] for each in self.backend.amis.values()):
            raise Refused("InvalidAMIName.Duplicate", "AMI name is already in use")
        # moto cannot tag the snapshot.
        status, answer = self._moto(
            {k: v for k, v in form.items() if not k.startswith("TagSpecification.2")}
        )
        if status == 200 and self.on_image:
            machine = next(each for each in self.machines if each.id == form["InstanceId"])
            self.on_image(machine.launch_id, re.search(rb"<imageId>([^<]+)", answer)[1].decode())
        return status, answer

    def DescribeSpotPriceHistory(self, form):
        kind, zones = form["InstanceType.1"], self.backend.describe_availability_zones()
        prices = [
            {"availabilityZone": zone.name, "spotPrice": round(PRICES[kind] * share, 4), "timestamp": at}
            for zone in zones if kind in PRICES
            for share, at in ((SPOT_SHARE, "2026-01-02T00:00:00Z"), (1, "2026-01-01T00:00:00Z"))
        ]  # fmt: skip
        return {"spotPriceHistorySet": prices, "nextToken": ""}

    def GetParameter(self, form):
        if form["Name"] not in IMAGES:
            raise Refused("ParameterNotFound", form["Name"])
        return {"Parameter": {"Name": form["Name"], "Value": IMAGES[form["Name"]][0]}}

    def GetProducts(self, form):
        kind = next(each["Value"] for each in form["Filters"] if each["Field"] == "instanceType")
        terms = (
            {"a": {"priceDimensions": {"b": {"pricePerUnit": {"USD": f"{price:.10f}"}}}}}
            for price in (0, PRICES.get(kind, 0))
        )
        return {"PriceList": [json.dumps({"terms": {"OnDemand": each}}) for each in terms]}

    def GetServiceQuota(self, form):
        return {"Quota": {"QuotaCode": form["QuotaCode"], "Value": self.quota}}

    def GetCallerIdentity(self, _form):
        return {"Account": self.account, "Arn": f"arn:aws:iam::{self.account}:user/hostd"}

    def SimulatePrincipalPolicy(self, form):
        allowed = self.rights is None or form["ActionNames.member.1"] in self.rights
        return {
            "EvaluationResults": {
                "member": {"EvalDecision": "allowed" if allowed else "implicitDeny"}
            }
        }
