"""The title of a --setup, which everybody sees, has no values of variables."""

import pytest

from hostd.build.projects import without_values


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("export A=1 b='2 3'; make", "export A=(hidden) b=(hidden); make"),
        ('TOKEN="a \\" b" make', "TOKEN=(hidden) make"),
        ('export KEY="cut off', "export KEY=(hidden)"),
        ("export KEY=(hidden)", "export KEY=(hidden)"),
        ("pip install PIL==1 --opt=2", "pip install PIL==1 --opt=2"),
        ("conda install numpy=2", "conda install numpy=2"),
    ],
)
def test_only_values_of_variables_are_hidden(command, shown):
    assert without_values(command) == shown
