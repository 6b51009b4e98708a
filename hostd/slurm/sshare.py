"""sshare: lists users with their groups; ``hostctl share list`` has the shares."""

from __future__ import annotations

from hostd.slurm import job_list
from hostd.slurm.arguments import Table
from hostd.slurm.columns import accounting_lines, show

TYPE_CHECKING = False
if TYPE_CHECKING:
    from hostd.slurm.client import Client

TABLE = Table(
    "sshare",
    "[OPTIONS]",
    """
users u USERS | these users; default: you
all a | all users
Users U | has no effect: groups have no lines of their own
format o FIELDS | Account and User; hostctl share list has the shares
parsable p | with | after each field
parsable2 P | with | between the fields
noheader n | without the heading
""",
)
WIDTHS = {"Account": -20, "User": 10}


def run(words: list[str], client: Client) -> int:
    """See ``main``."""
    options = TABLE.parse_options(words)
    users = options.listed("users") or [job_list.own_name()]
    rows = [
        {"User": user, "Account": group}
        for user, group in client.get("/cluster")["accounts"].items()
        if user in users or "all" in options
    ]
    show(accounting_lines(WIDTHS, options.listed("format") or list(WIDTHS), rows, options))
    return 0
