"""Makes an image of what is installed in a workspace: ``hostctl workspace to-image``."""

from __future__ import annotations

import asyncio
import os
import re
import stat
from dataclasses import dataclass

from hostd.build import Builder
from hostd.control.work.homes.files import WorkspaceFiles
from hostd.fs import Node, Tree
from hostd.fs.tree import directory, merge_layer, place, small_file
from hostd.fs.versions.patching import whole_tree
from hostd.ids import ImageId
from hostd.model.conflicts import files_text
from hostd.model.workspaces import WorkspaceImage
from hostd.store.files.workspaces import WorkspaceRow

PASSWD = b"/etc/passwd"
PASSWD_BYTES_MAX = 1 << 20
INLINE_BYTES_MAX = 1 << 10
_EDITABLE = re.compile(rb"/(?:__editable__\.([^/]+)\.pth|([^/]+)\.egg-link)$")


@dataclass(frozen=True)
class WorkspaceImages:
    """Lays the saved changes to a workspace's root over its image. They include no mount."""

    files: WorkspaceFiles
    builder: Builder

    async def make(self, row: WorkspaceRow, name: str, owner: str) -> WorkspaceImage:
        """Store the image under a name, and return it with warnings about what it lacks."""
        images, fs, base = self.files.images, self.files.fs, ImageId(row.request.image_id)
        row, warnings = await self.files.fresh(row)
        await fs.have_index(base)
        tree = await asyncio.to_thread(images.tree, base)
        if (root := row.saved.root) is not None:
            await fs.have_index(root)
            if images.manifest(root).patches:
                await fs.have_pieces(root)
            layer = await asyncio.to_thread(whole_tree, images, root, sync=True)
            if editable := await asyncio.to_thread(_editable_packages, layer):
                warnings.append(
                    f"the editable installs {files_text(editable)} work in the image only if their"
                    " code lies outside the home; pip install without -e copies it"
                )
            tree = await asyncio.to_thread(lambda: merge_layer(tree, _given_to_root(layer)))
            tree = await self._with_usual_home(tree)
        history = f"workspace {row.name} of {row.owner}"
        image = await self.builder.publish(tree, base, name=name, owner=owner, history=history)
        return WorkspaceImage(id=image, name=name, warnings=warnings)

    async def _with_usual_home(self, tree: Tree) -> Tree:
        """Give root /root again, in place of the home of the workspace's owner."""
        node = tree.lookup(PASSWD)
        if node is None or not stat.S_ISREG(node.mode) or node.size > PASSWD_BYTES_MAX:
            return tree
        text = b"".join([part async for part in self.files.fs.reader.file(node)])
        text = re.sub(rb"(?m)^(root:(?:[^:\n]*:){4})[^:\n]*", rb"\1/root", text)
        if len(text) <= INLINE_BYTES_MAX:
            node = small_file(text)
        else:
            blob = await asyncio.to_thread(self.files.images.cas.put_bytes, text)
            node = Node(mode=node.mode, digest=blob, size=len(text))
        place(layer := directory(implicit=True), PASSWD, node)
        return merge_layer(tree, Tree(layer))


def _editable_packages(layer: Tree) -> list[str]:
    found = (_EDITABLE.search(path) for path, node in layer.walk() if not node.is_whiteout)
    return [os.fsdecode(each[1] or each[2]) for each in found if each]


def _given_to_root(layer: Tree) -> Tree:
    """With host directories, a workspace's root writes its files with the ids of a Unix account."""
    top = layer.lookup(b"/etc") or layer.root

    def given(node: Node) -> Node:
        if node.is_dir:
            children = {name: given(each) for name, each in node.children.items()}
            node = node.replace(children=children, packed=None)
        return node.replace(uid=0, gid=0, packed=None) if node.uid == top.uid else node

    return Tree(given(layer.root)) if top.uid else layer
