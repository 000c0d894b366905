apiVersion: v2
name: flowbus
description: A cluster of flowbus nodes, each a pod with a volume.
version: 0.6.0
