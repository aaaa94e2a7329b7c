apiVersion: v2
name: fencegate
description: A reverse proxy that fences writes to unmodified stores by fencing tokens
type: application
# Both are the version in Cargo.toml.
version: 0.12.0
appVersion: "0.12.0"
kubeVersion: ">=1.27.0-0"
