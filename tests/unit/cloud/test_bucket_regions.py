"""An address is signed for the region in which AWS keeps the bucket, whatever the settings say."""

from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

import pytest
from botocore.awsrequest import AWSResponse
from botocore.httpsession import URLLib3Session

from hostd.cloud.buckets.bucket import Bucket, BucketError
from hostd.cloud.buckets.bucket_options import BucketOptions

KEYS = {"AWS_ACCESS_KEY_ID": "user", "AWS_SECRET_ACCESS_KEY": "secret"}


@pytest.fixture
def aws(monkeypatch):
    """Answers in place of the network, as AWS does to a HEAD of a bucket."""
    state = SimpleNamespace(region="", status=200, requests=0)

    def send(_, request):
        state.requests += 1
        is_there = f"/{state.region}/s3/".encode() in request.headers["Authorization"]
        headers = {"x-amz-bucket-region": state.region} if state.region else {}
        status = state.status if is_there or not state.region else 301
        return AWSResponse(request.url, status, headers, SimpleNamespace(stream=lambda: [b""]))

    monkeypatch.setattr(URLLib3Session, "send", send)
    return state


def host_and_region(bucket):
    address = urlsplit(bucket.signed_address("blob", 60))
    return address.hostname, parse_qs(address.query)["X-Amz-Credential"][0].split("/")[2]


@pytest.mark.parametrize("setting", [{}, {"AWS_REGION": "eu-west-1"}, {"AWS_REGION": "us-west-2"}])
@pytest.mark.parametrize("status", [200, 403], ids=["may list", "may only read"])
def test_an_address_names_the_region_of_its_bucket(aws, setting, status):
    aws.region, aws.status = "eu-west-1", status
    bucket = Bucket(BucketOptions(bucket="lab", env=KEYS | setting))
    assert host_and_region(bucket) == ("lab.s3.eu-west-1.amazonaws.com", "eu-west-1")


def test_the_region_is_asked_for_until_it_is_known(aws):
    aws.status, bucket = 404, Bucket(BucketOptions(bucket="lab", env=KEYS))
    with pytest.raises(BucketError):
        host_and_region(bucket)
    aws.region, aws.status = "eu-west-1", 200
    first, requests = host_and_region(bucket), aws.requests
    assert (host_and_region(bucket), aws.requests) == (first, requests)


def test_another_service_is_not_asked(aws):
    bucket = Bucket(BucketOptions(bucket="lab", env=KEYS, endpoint_url="http://127.0.0.1:9"))
    assert (host_and_region(bucket), aws.requests) == (("127.0.0.1", "us-east-1"), 0)


def test_another_service_gets_the_region_that_it_has_named_in_a_refusal(aws):
    aws.region = "eu-west-1"
    bucket = Bucket(BucketOptions(bucket="lab", env=KEYS, endpoint_url="http://127.0.0.1:9"))
    bucket.write("blob", b"content")
    assert host_and_region(bucket) == ("127.0.0.1", "eu-west-1")
