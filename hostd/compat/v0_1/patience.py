"""The patience of a host that runs hostd 0.1.0, which does not report its own."""

from __future__ import annotations

from hostd.runtime.patience import Patience

ASSUMED = Patience(300.0, 300.0)
"""Such a host keeps a container for 150 s, at most twice."""
