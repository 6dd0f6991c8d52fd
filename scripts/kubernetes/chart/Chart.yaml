apiVersion: v2
name: decree
description: A replicated coordinator that commits transactions atomically across databases and services
home: https://github.com/decree-tx/decree
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.29.0-0" # for ReadWriteOncePod volumes
