"""Sandboxes: containers that clients start, run commands in, and end. See DESIGN.md."""

from hostd.sandbox.sandbox import Sandbox
from hostd.sandbox.service import Sandboxes, SandboxOrder

__all__ = ["Sandbox", "SandboxOrder", "Sandboxes"]
