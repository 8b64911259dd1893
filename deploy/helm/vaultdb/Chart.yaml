apiVersion: v2
name: vaultdb
description: A VaultDB cluster with TLS, access tokens and the etcd API
type: application
version: 0.10.0
appVersion: 0.10.0
# For nodeTaintsPolicy.
kubeVersion: ">=1.26.0-0"
