# An image that takes the place of etcd's: see docs/etcd/etcd-mode.md. scripts/etcd-image.sh collects its files.
FROM debian:bookworm-slim
COPY root/ /
# As in etcd's image, there is no entry point, and the user is root: kubeadm's certificates and data directory belong to root.
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
