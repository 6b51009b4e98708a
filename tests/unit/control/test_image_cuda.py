"""The CUDA of an image is found in the files that pip, conda and NVIDIA's images leave."""

from unittest import mock

import pytest

from hostd.control.gpus.cuda_reader import CUDAReader
from hostd.control.gpus.image_cuda import find_build
from hostd.errors import BlobMissingError
from hostd.fs import CAS, ImageStore
from hostd.fs.tree import Tree, directory, small_file, split, symlink, whiteout
from hostd.model import ImageConfig
from hostd.scheduler.request import Software
from hostd.shared.cuda import Card, is_driver_too_old

SITE = "/usr/local/lib/python3.12/site-packages"
TORCH = "__version__ = '2.14.1+cu130'\ndebug = False\ncuda: Optional[str] = '13.0'\n"
CPU = "__version__ = '2.13.0+cpu'\ncuda: Optional[str] = None\n"
VERSION = f"{SITE}/torch/version.py"
ENV = {"PATH": "/opt/env/bin:/usr/local/bin:/usr/bin"}


def tree_of(files):
    tree = Tree()
    for path, content in files.items():
        *parents, name = split(path.encode())
        node = tree.root
        for each in parents:
            node = node.children.setdefault(each, directory())
        node.children[name] = small_file(content.encode()) if isinstance(content, str) else content
    return tree


@pytest.mark.parametrize(
    ("files", "title"),
    [
        ({}, None),
        ({VERSION: TORCH}, "PyTorch 2.14.1 for CUDA 13.0"),
        ({VERSION: "__version__ = '1.13.1'\ncuda = '11.7'\n"}, "PyTorch 1.13.1 for CUDA 11.7"),
        ({VERSION: CPU}, "PyTorch 2.13.0 for the CPU"),
        ({VERSION: "anything"}, None),
        ({VERSION: symlink(b"version.py")}, None),
        ({VERSION: TORCH, "/opt/env/bin/python": ""}, None),
        (
            {VERSION: CPU, f"{SITE}/nvidia_cuda_runtime_cu12-12.9.79.dist-info/RECORD": ""},
            "libraries for CUDA 12.9",
        ),
        ({f"{SITE}/nvidia_cuda_runtime-13.0.96.dist-info/RECORD": ""}, "libraries for CUDA 13.0"),
        ({"/opt/env/conda-meta/cuda-version-12.9-h4f385c5_3.json": ""}, "libraries for CUDA 12.9"),
        (
            {"/usr/local/cuda": symlink(b"/c"), "/c/lib64/libcudart.so.13.1.80": ""},
            "libraries for CUDA 13.1",
        ),
    ],
)
def test_the_build_that_decides(files, title):
    build = find_build([tree_of(files)], ENV)
    assert (build and build.title) == title


def test_packages_win_over_the_toolkit_of_the_base_image():
    env = {"CUDA_VERSION": "12.4.1"}
    assert find_build([Tree()], env).cuda == (12, 4)
    assert find_build([tree_of({VERSION: TORCH})], env).cuda == (13, 0)


def test_a_package_that_a_higher_layer_has_removed_does_not_count():
    layers = [tree_of({f"{SITE}/torch": whiteout()}), tree_of({VERSION: TORCH})]
    assert find_build(layers, ENV) is None


@pytest.mark.parametrize("place", ["compat", "compat/lib.real"])
def test_the_library_for_forward_compatibility_is_found(place):
    files = {VERSION: TORCH, f"/usr/local/cuda/{place}/libcuda.so.580.65.06": ""}
    assert find_build([tree_of(files)], ENV).compat_driver == 580


@pytest.mark.parametrize(
    ("padding", "failure", "found"),
    [
        (0, None, ("compute_120", "sm_90a")),
        (2_000, None, ("compute_120", "sm_90a")),
        (2_000, BlobMissingError("it is lost"), ()),
    ],
)
async def test_the_architectures_come_from_pytorchs_header(tmp_path, padding, failure, found):
    flags = "-gencode;arch=compute_90a,code=sm_90a;-gencode;arch=compute_120,code=compute_120"
    text = "\n" * padding + f'#define NVCC_FLAGS_EXTRA "{flags}"\n'
    images = ImageStore(CAS(tmp_path / "cas"), tmp_path / "images")
    header = images.file_node(images.cas.put_bytes(text.encode()), mtime_ns=0)
    tree = tree_of({VERSION: TORCH, f"{SITE}/torch/include/ATen/cuda/CUDAConfig.h": header})
    allocator = mock.Mock()
    reader = CUDAReader(allocator, images, mock.AsyncMock(**{"have_blob.side_effect": failure}))
    await reader._read(Software((images.save(tree, ImageConfig()),), ""))
    assert allocator.set_cuda_build.call_args.args[1].architectures == found


@pytest.mark.parametrize(("driver", "is_refused"), [("570.10", False), ("555.42", True)])
def test_that_library_helps_only_on_the_drivers_that_its_note_lists(driver, is_refused):
    note = 'NVIDIA Corporation\0\0{"format":1,"driver":[535,570]}\0'
    files = {VERSION: TORCH, "/usr/local/cuda/compat/libcuda.so.580.65.06": note}
    build = find_build([tree_of(files)], ENV)
    assert is_driver_too_old(build, Card("NVIDIA H100", driver, "", "9.0")) is is_refused
