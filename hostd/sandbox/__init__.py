"""Sandboxes: containers that clients start, run commands in, and end. See DESIGN.md."""

from hostd.agent.entry.process import SandboxProcess
from hostd.sandbox.sandbox import TERMINATED, Sandbox
from hostd.sandbox.service import Sandboxes

__all__ = ["TERMINATED", "Sandbox", "SandboxProcess", "Sandboxes"]
