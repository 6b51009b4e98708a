"""Chooses the seeds of random tests. They follow from the product's content.

So each change of the product meets new stories, and your own run predicts that of CI.
"""

import os
from functools import cache

from tests.daemon_process import ROOT
from tests.support.resume.content import Content


@cache
def product_digest():
    """Return a name for the product's code. A copy without git always has the same one."""
    return Content(ROOT).product_digest() if (ROOT / ".git").exists() else "0"


def first_seed(variable):
    """Return the seed in an environment variable, or else that of the product."""
    return int(os.environ.get(variable) or int(product_digest()[:7], 16))
