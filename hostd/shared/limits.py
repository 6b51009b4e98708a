"""The limits of what users may send, which clients and daemons check.

``make reference`` makes the table in ``docs/reference/limits.md`` from this file. A row has the
first paragraph of a limit's docstring, and the ending of its name gives the unit. Each limit needs
a trial in ``tests/support/limit_trials.py``. Sizes of caches and batches do not belong here.
"""

# --- Requests ---

JSON_BODY_BYTES_MAX = 64 << 20
"""The JSON or CBOR body of a request. Files and archives are streamed, and do not count.

A recipe may list every file of a large build context.
"""
PUBLIC_BODY_BYTES_MAX = 16 << 10
"""The body of a request that needs no credential, such as one to sign in."""
BODY_VALUES_MAX = 5_000_000
"""The keys and values in a body. Most routes take fewer.

The largest body holds about so many if it lists the files of a directory.
"""
BODY_LISTS_MAX = 1_000_000
"""The lists and maps in a body, and the items of one for which the API states no lower limit."""
BODY_DEPTH_MAX = 256
"""The lists and maps of a body that lie inside each other."""
TEXT_CHARS_MAX = 1 << 20
"""A text in a body for which the API states no other limit, except for variables and arguments."""
PATH_CHARS_MAX = 4_096
"""A path in a body.

Linux takes no longer path.
"""
BODY_DIRECTORIES_MAX = 400_000
"""The different directories through which the paths of one body lead."""

# --- Files ---

TREE_DEPTH_MAX = 256
"""The directories that lie inside each other in a volume, an image, a home or a job's files.

Each level takes a descriptor and stack frames. Real trees have under 40.
"""
SOURCE_FILES_MAX = 100_000
"""The files of a directory that is sent with a job or an app, or as the context of a build."""
TEXT_FILE_BYTES_MAX = 64 << 20
"""A text file that the client reads, such as a Dockerfile, a `.env` file or a table of `--each`."""
IGNORE_PATTERNS_MAX = 10_000
"""The patterns of a `.dockerignore` or `.hostdignore` file, or of `ignore=`."""
FILE_BYTES_MAX = 4 << 40
"""An uploaded file, with its holes. It must also fit on one disk.

It must be one object in a backup's bucket, where S3 allows 5 TiB.
"""
VOLUME_BYTES_MAX = 10 << 40
"""The files with which uploads may fill a volume.

Its manifest lists the chunks of big files, which takes up to 22 MiB for each TiB, and must stay
below ``fs.image.MANIFEST_BYTES_MAX``.
"""
VOLUME_NAMES_MAX = 4_000_000
"""The files and directories with which uploads and copies may fill a volume.

A host keeps about 200 bytes in memory for each blob, and such an index has about a gigabyte.
"""

# --- Jobs and functions ---

ARRAY_TASKS_MAX = 100_000
"""The tasks of an array."""
SWEEP_TASKS_MAX = 10_000
"""The tasks that `--each` gives."""
SWEEP_NAMES_MAX = 100
"""The names of `--each`."""
SWEEP_CHARS_MAX = 500_000
"""The values of `--each` in all tasks together, with one character between each two."""
SWEEP_VALUE_CHARS_MAX = 4_096
"""One value of `--each`. A table with a cell of over 131,072 characters is refused as not CSV."""
DEPENDENCIES_MAX = 128
"""The jobs that `--dependency` names. An array counts as one."""
PROGRAM_CHARS_MAX = 1_000_000
"""The command and the variables of a job together."""
NODES_MAX = 250
"""The ranks of a gang."""
ATTACHED_MAX = 100
"""The mounts of a job, function, sandbox or workspace, and likewise its secrets."""
SECRET_BYTES_MAX = 128 << 10
"""The names and values of one secret together.

The kernel passes no more to a program in one variable (MAX_ARG_STRLEN).
"""
CRON_CHARS_MAX = 256
"""The cron expression of a schedule."""
PAYLOAD_BYTES_MAX = 256 << 20
"""The pickled arguments of one input of a function, and likewise its result."""

# --- Images ---

INSTRUCTIONS_MAX = 500
"""The instructions of a Dockerfile."""
INSTRUCTION_CHARS_MAX = 256 << 10
"""One instruction of a Dockerfile."""
EXPANDED_CHARS_MAX = 64 << 10
"""A word of a Dockerfile once its variables are replaced."""
EXPANSION_DEPTH_MAX = 50
"""The `${…}` of a Dockerfile that lie inside each other."""
IMAGE_LAYERS_MAX = 1_000
"""The layers of an image that is pulled or imported."""
ARCHIVE_MEMBERS_MAX = 10_000
"""The layers, manifests and configurations in an archive of images."""
ARCHIVE_IMAGES_MAX = 1_000
"""The images in one archive."""
ARCHIVE_JSON_BYTES_MAX = 64 << 20
"""The manifests and configurations in an archive of images together."""
IMAGE_NAMES_MAX = 2_000_000
"""The files and directories of a pulled or imported image, a layer, or an archive in `ADD`.

Each takes about 700 bytes in a process of the pool. The largest images seen have 500,000.
"""
IMAGE_LISTING_BYTES_MAX = 512 << 20
"""The paths, links, extended attributes and files of up to 1 KiB in one pull, import or `ADD`."""
COMPRESSION_RATIO_MAX = 250
"""The factor by which an archive grows when it is decompressed, once that has given 1 GiB.

gzip reaches 1,032 with nothing but zeros, and 20 with the text of a log file.
"""
COMPRESSION_WINDOW_BYTES_MAX = 128 << 20
"""The window of zstd or the dictionary of xz in an archive.

That is the most that zstd reads without being told to, and twice what ``xz -9`` takes.
"""
HOLE_BYTES_MAX = 1 << 30
"""The holes of the sparse files in an archive."""
