"""What the typed client sends, and how it compares its release with the lab's."""

import pytest

from hostd.errors import AuthError, NotFoundError
from hostd.sdk.api import routes
from hostd.shared import lab_release


def test_names_are_quoted_and_empty_parameters_left_out():
    request = routes.list_volume_files(
        "a/b?", path="x&y z", recursive=True, lease=False, cursor="", limit=0
    )
    assert request.path == "/api/v1/volumes/a%2Fb%3F/files?path=x%26y%20z&recursive=1&limit=0"


@pytest.mark.parametrize("name", ["", "{a}", ".."])
def test_a_name_that_would_match_no_route_is_not_found(name):
    with pytest.raises(NotFoundError, match="nothing has the name"):
        routes.show_job(name).check()


@pytest.mark.parametrize(
    ("client", "lab", "is_newer"),
    [
        ("0.8.0", "0.7.9", True),
        ("0.10.0", "0.9.0", True),
        ("1.0.0", "0.12.0", True),
        ("0.8.3", "0.8.0", False),
        ("0.8.0", "0.9.0", False),
        ("0.8.0", "nonsense", False),
        ("9" * 5_000, "0.8.0", False),
    ],
    ids=lambda each: str(each)[:8],
)
def test_releases_are_compared_by_major_and_minor_number(client, lab, is_newer):
    assert lab_release.is_newer(client, lab) == is_newer


def test_a_refusal_has_a_hint_also_if_the_lab_does_not_give_its_line():
    def ask_lab():
        raise AuthError("no token")

    assert lab_release.refusal("0.1.0", ask_lab).hint.endswith(lab_release.INSTALL_HINT)
