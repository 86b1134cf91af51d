apiVersion: v2
name: gossamer
description: A gossamer mesh as a StatefulSet
type: application
version: 0.10.0
appVersion: 0.10.0
