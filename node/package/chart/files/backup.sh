#!/bin/sh
# Writes a backup into the current folder and verifies it. The newest $KEEP verified backups always stay.
set -eu
umask 077
if [ -n "${POSTHASTE_SECRET:-}" ]; then
    export POSTHASTE_PASS=/tmp/admin.pass
    posthasted secret --admin-pass "$POSTHASTE_NODES" >"$POSTHASTE_PASS"
fi
prune() {
    rm -f -- *.unverified *.unverified.tmp
    printf '%s\n' ????????T??????Z.posthaste | head -n "-$KEEP" | xargs rm -f --
}
# Also at first, so that a lower $KEEP makes room on a full volume.
prune
name=$(date -u +%Y%m%dT%H%M%SZ)
posthaste backup "$name.unverified"
posthaste backup --verify "$name.unverified"
mv "$name.unverified" "$name.posthaste"
sync .
prune
