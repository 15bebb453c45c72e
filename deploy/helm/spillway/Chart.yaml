apiVersion: v2
name: spillway
description: A Spillway site whose jobs run in namespaces of this cluster
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.29.0-0"
