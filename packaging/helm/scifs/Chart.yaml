apiVersion: v2
name: scifs
description: Distributed shared memory that pods open and mmap
type: application
version: 0.4.0
appVersion: 0.4.0
# The example Job reads a label that older versions do not set.
kubeVersion: ">=1.27.0-0"
