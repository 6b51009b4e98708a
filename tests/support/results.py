"""Writes TensorBoard's records, and reads a directory as a job's host does."""

import struct

from hostd.jobs.results.events import checksum
from hostd.jobs.results.places import Place
from hostd.jobs.results.printed import PrintedLines
from hostd.jobs.results.reading import Reading
from hostd.jobs.results.series import SeriesSet


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, content):
    return varint(number << 3 | 2) + varint(len(content)) + content


def record(content):
    size = struct.pack("<Q", len(content))
    return size + struct.pack("<I", checksum(size)) + content + struct.pack("<I", checksum(content))


def event(tag, step, value):
    scalar = field(1, tag.encode()) + b"\x15" + struct.pack("<f", value)
    return record(b"\x10" + varint(step) + field(5, field(1, scalar)))


def reader_of(directory, earlier=lambda path: None):
    return Reading([Place(root=directory, top="/", access="files", earlier=earlier)])


def read(reading, *, is_complete=False):
    reading.read_files(is_last=True, is_complete=is_complete)
    return {each.name: each.points() for each in reading.results.curves}


def printed(*lines):
    reader, found = PrintedLines(), SeriesSet()
    for line in lines:
        reader.read(found, line)
    return {name: [each[1:] for each in series.points()] for name, series in found.by_name.items()}
