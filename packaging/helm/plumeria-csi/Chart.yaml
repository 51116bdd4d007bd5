apiVersion: v2
name: plumeria-csi
description: The CSI driver of the Plumeria distributed file system
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.29.0-0"
