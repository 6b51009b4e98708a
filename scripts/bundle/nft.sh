#!/bin/sh
# nft for the daemon: the host's own, which can list whatever the host wrote; else the bundle's.
set -eu

for own in /usr/sbin/nft /sbin/nft; do
    [ ! -x "$own" ] || exec "$own" "$@"
done
exec "${0%/*}/../../lib/debian/nft" "$@"
