apiVersion: v2
name: kvstore
description: A replicated key/value store for JSON documents
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.32.0-0"
