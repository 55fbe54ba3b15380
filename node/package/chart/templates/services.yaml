{{- $name := include "posthaste.fullname" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Members find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: {{ $name }}
  ports:
    - name: messages
      port: 7400
    - name: metrics
      port: 7401
---
# SQS, plain HTTP and the console, on the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-http
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
spec:
  selector:
    app: {{ $name }}
  ports:
    - name: http
      port: 9324
      targetPort: http
---
# Resolves to the pods that are ready and not terminating. A stopping pod counts them.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-ready
  labels:
    {{- include "posthaste.labels" . | nindent 4 }}
spec:
  clusterIP: None
  selector:
    app: {{ $name }}
  ports:
    - name: messages
      port: 7400
