#!/bin/sh
# Waits until the cluster has a quorum without this pod. $1 is the name of the StatefulSet.
own=$(uname -n).$1.
# An election hides the ready pods for a moment, so it takes several rounds to conclude that there are none.
rounds=0
while [ "$rounds" -lt 5 ]; do
    ready=$(getent ahosts "$1-ready.$DOMAIN" | grep -c STREAM)
    # With no other pod ready, the quorum is lost already, or all pods are being deleted.
    if [ "$ready" -eq 0 ] || ! members=$(posthaste --json --timeout 5s members); then
        rounds=$((rounds + 1))
    else
        rounds=0
        voters=$(echo "$members" | grep '"role":"voter"')
        quorum=$(($(echo "$voters" | grep -c .) / 2 + 1))
        # The leader knows of a dead host long before Kubernetes does.
        others=$(echo "$voters" | grep -vF "\"$own" | grep -c '"in_touch":true')
        [ "$ready" -lt "$quorum" ] || [ "$others" -lt "$quorum" ] || exit 0
    fi
    sleep 1
done
