apiVersion: v1
kind: Service
metadata:
  {{- include "gossamer.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # a node becomes ready by finding the others
  selector:
    {{- include "gossamer.selector" . | nindent 4 }}
  ports:
    - {name: mesh, port: {{ .Values.ports.mesh }}, appProtocol: tcp}
    - {name: web, port: {{ .Values.ports.web }}, appProtocol: http}
