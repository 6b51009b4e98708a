"""Runs a daemon in a lab of two architectures, all on this machine's processor.

A program counts as one for aarch64 if it has a mark in the unused end of its ELF identification,
which Linux ignores. So the images "for aarch64" really run, and their programs can say where.
With ``ARM_BASE_IMAGE``, the daemon calls itself aarch64, and that file is its bundle's base image.
"""

import os
import sys
from pathlib import Path

import hostd.daemon
from hostd import running
from hostd.build.debian import base_archive
from hostd.model import architectures

MARK_AT = 15
PROGRAM = [sys.executable, "-m", "tests.fakes.arm_host"]


def marked(program):
    return program[:MARK_AT] + b"\1" + program[MARK_AT + 1 :]


def main():
    of_program = architectures.of_program
    architectures.of_program = lambda head: (
        of_program(head) and (architectures.AARCH64 if head[MARK_AT] else architectures.X86_64)
    )
    base_image = os.environ.get("ARM_BASE_IMAGE")
    architectures.own = lambda: architectures.AARCH64 if base_image else architectures.X86_64
    if base_image:
        base_archive.bundled = lambda: Path(base_image)
    running.program = lambda: PROGRAM  # A daemon that has joined starts anew.
    return hostd.daemon.main()


if __name__ == "__main__":
    sys.exit(main())
