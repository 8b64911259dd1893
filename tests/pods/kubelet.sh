#!/usr/bin/env bash
# Does what the kubelet's systemd unit does: restarts it until kubeadm has written its files. It ends with its machine.
set -u

while true; do
    if [ -e /var/lib/kubelet/config.yaml ]; then
        read -ra flags < <(sed 's/^KUBELET_KUBEADM_ARGS=//; s/"//g' /var/lib/kubelet/kubeadm-flags.env)
        kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \
            --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf "${flags[@]}"
    fi
    sleep 1
done
