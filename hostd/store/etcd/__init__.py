"""The second engine of the log: the order of commands and the leader's lease come from etcd.

Each host still applies the commands to its own SQLite file. See DESIGN.md beside this file.
"""

from hostd.store.etcd.store import EtcdStore

__all__ = ["EtcdStore"]
