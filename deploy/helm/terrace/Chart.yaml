apiVersion: v2
name: terrace
description: KV-cache storage for LLM inference, on the GPU hosts or on a pool of its own
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.29.0-0"
