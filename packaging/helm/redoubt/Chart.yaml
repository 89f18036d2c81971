apiVersion: v2
name: redoubt
description: Journal nodes, and cells that make a stock Redis durable and highly available
type: application
version: 0.2.0
appVersion: "0.2.0"
# Containers that end in order, the proxy first, need sidecars.
kubeVersion: ">=1.29.0-0"
