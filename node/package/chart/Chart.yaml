apiVersion: v2
name: posthaste
description: A replicated message broker with queues, topics and transactions. See docs/guide/kubernetes.md.
version: 0.2.0
appVersion: 0.2.0
