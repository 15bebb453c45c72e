#!/usr/bin/env bash
# Installs Kubernetes, etcd, CoreDNS and Helm from conda-forge, and a container runtime from Debian.
# Needs root and micromamba.
#
#   install.sh DIR
set -euo pipefail
readonly prefix="${1:?usage: install.sh DIR}"
[[ -x $prefix/bin/coredns ]] || micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge --override-channels \
    kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm etcd coredns
readonly packages=(busybox-static containerd containernetworking-plugins iproute2 nftables openssl runc)
dpkg -s "${packages[@]}" >/dev/null 2>&1 || apt-get install -y -qq --no-install-recommends "${packages[@]}"
