#!/bin/sh
# Writes a backup into the current folder, verifies it, and only then deletes all but the newest $KEEP.
set -eu
umask 077
if [ -n "${POSTHASTE_SECRET:-}" ]; then
    export POSTHASTE_PASS=/tmp/admin.pass
    posthasted secret --admin-pass "$POSTHASTE_NODES" >"$POSTHASTE_PASS"
fi
rm -f -- *.unverified *.unverified.tmp
name=$(date -u +%Y%m%dT%H%M%SZ)
posthaste backup "$name.unverified"
posthaste backup --verify "$name.unverified"
mv "$name.unverified" "$name.posthaste"
sync .
printf '%s\n' ????????T??????Z.posthaste | head -n "-$KEEP" | xargs rm -f --
