apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  clusterIP: None
  # Members find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    app: {{ .Release.Name }}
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
  name: {{ .Release.Name }}-http
spec:
  selector:
    app: {{ .Release.Name }}
  ports:
    - name: http
      port: 9324
      targetPort: http
