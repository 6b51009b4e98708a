"""The pages of a list add up to the whole list, and name nothing that the caller may not see."""

import pytest

from hostd.api.route import V1
from hostd.control.hosts.policy import begin_policy
from hostd.errors import InvalidError
from hostd.model import ImageConfig
from hostd.sdk.client import Client
from hostd.store.images import RecordImage
from tests.state_host import TOKEN, StateHost

OWNERS = ("ada", "bob", "bob", "bob", "ada", "ada", "bob", "ada", "ada", "bob")
LISTS = ("/objects?kind=dict", "/objects?kind=dict&environment=main", "/images?")


def image(number, owner):
    return RecordImage(
        at_us=1 + number // 3,
        id=f"im-{number:026}",
        index=f"blake3:{number:064}",
        index_bytes=1,
        entries=1,
        size_bytes=1,
        blobs=1,
        config=ImageConfig(),
        owner=owner,
    )


@pytest.fixture(scope="module")
def ada(tmp_path_factory):
    """Her client, in a lab where her things lie between bob's private ones."""
    with StateHost(tmp_path_factory.mktemp("h")) as host:
        host.do(begin_policy(host.parts.store, host.clock))
        clients = {"root": Client(url=host.url, token=TOKEN)}
        for name in ("ada", "bob"):
            clients["root"].request("POST", f"{V1}/users", {"name": name})
            token = clients["root"].request("POST", f"{V1}/tokens", {"user": name})["token"]
            clients[name] = Client(url=host.url, token=token)
        for number, owner in enumerate(OWNERS):
            wanted = {"kind": "dict", "name": f"d{number}", "create": "new"}
            clients[owner].request("POST", f"{V1}/objects", wanted)
            host.do(host.parts.store.propose(image(number, owner)))
        yield lambda path: clients["ada"].request("GET", V1 + path)
        for client in clients.values():
            client.close()


@pytest.mark.parametrize("path", LISTS)
def test_a_list_without_a_limit_is_whole(ada, path):
    whole = ada(path)
    assert (len(whole["items"]), whole["next_cursor"]) == (OWNERS.count("ada"), None)


@pytest.mark.parametrize("path", LISTS)
@pytest.mark.parametrize("limit", [1, 2, 5])
def test_the_pages_are_full_and_add_up_to_the_list(ada, path, limit):
    pages = [ada(f"{path}&limit={limit}")]
    while cursor := pages[-1]["next_cursor"]:
        pages.append(ada(f"{path}&limit={limit}&cursor={cursor}"))
    whole = ada(path)["items"]
    expected = [whole[at : at + limit] for at in range(0, len(whole), limit)]
    assert [page["items"] for page in pages] == expected


@pytest.mark.parametrize("path", LISTS)
@pytest.mark.parametrize(
    "query", ["limit=0", "limit=x", "cursor=x", "cursor=5B5D", "cursor=%C3%BC"]
)
def test_a_wrong_limit_or_cursor_is_refused(ada, path, query):
    with pytest.raises(InvalidError, match=query.partition("=")[0]):
        ada(f"{path}&{query}")
